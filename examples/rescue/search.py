"""The two ways to search. Each returns the track of every drone, which begins with the drone's starting cell."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import cycle, islice

from agentbus.testing import Simulation

from .area import SIDE
from .drone import STEP_S, Drone

DRONES = 8
ROWS = SIDE // DRONES
LOST_AT = 40
LOSS_ORDER = (0, 3, 6, 1, 4, 7, 2, 5)
"""If n drones are lost, they are the first n of this list."""


def swarm(prior: Sequence[float], seed: int, steps: int, lost: int, loss: float) -> list[list[int]]:
    """Simulate drones that share their tracks. The radio loses the share `loss` of the messages."""
    drones = [Drone(prior, number * ROWS * SIDE) for number in range(DRONES)]

    async def scenario(sim: Simulation) -> None:
        sim.link(delay_s=(0.001, 0.005), loss=loss)
        for number, drone in enumerate(drones):
            await sim.node(f"drone-{number}", agents={f"drone-{number}": drone})
            await sim.sleep(STEP_S / 10)  # Drones that decide at the same moment would choose the same goal.
        await sim.sleep(min(steps, LOST_AT) * STEP_S)
        for number in LOSS_ORDER[:lost]:
            sim.crash(f"drone-{number}")
        await sim.sleep(max(0, steps - LOST_AT) * STEP_S)

    Simulation(seed).run(scenario)
    return [drone.cells[: steps + 1] for drone in drones]  # A drone may fly on while its node shuts down.


def strips(steps: int, lost: int) -> list[list[int]]:
    """Let each drone sweep its own strip, there and back. Nobody takes over the strip of a lost drone."""
    tracks: list[list[int]] = []
    for number in range(DRONES):
        strip: list[int] = []
        for row in range(number * ROWS, (number + 1) * ROWS):
            cells = range(row * SIDE, (row + 1) * SIDE)
            strip += reversed(cells) if row % 2 else cells
        flown = min(steps, LOST_AT) if number in LOSS_ORDER[:lost] else steps
        tracks.append(list(islice(cycle(strip + strip[::-1]), flown + 1)))
    return tracks
