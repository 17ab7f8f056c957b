"""Runs a row as a scenario for `explore`."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import nullcontext

from agentbus import Agent
from agentbus.testing import Simulation

from .deployment import Deployment
from .load import Load
from .table import Row

PAUSE_S = 0.2
REDELIVERY_S = 35.0
"""Seconds after which the broker has delivered all unacknowledged events again."""


class SimulatedMachines:
    """Implements `Machines`."""

    def __init__(self, sim: Simulation) -> None:
        self._sim = sim

    async def start(self, name: str, agents: Mapping[str, Agent]) -> None:
        await self._sim.node(name, agents=agents)

    async def stop(self, name: str) -> None:
        await self._sim.stop(name)

    async def recovered(self, name: str) -> None:
        while (node := self._sim.running(name)) is None or node.not_ready.startswith("the node is"):
            await self._sim.sleep(0.5)
        # An old copy that was restarted during the deployment has taken over, because it started last.
        if any(cell.state == "superseded" for cell in node.cells.values()):
            await self._sim.restart(name)


async def simulate(row: Row, faults: tuple[str, ...], sim: Simulation) -> None:
    """Raise `AssertionError` unless the row keeps its guarantee under these kinds of faults."""
    sim.link(delay_s=(0.0005, 0.003))
    client = await sim.node("client")
    load = Load(client, PAUSE_S)
    deployment = Deployment(row, SimulatedMachines(sim), client, load)
    await deployment.begin()
    async with sim.chaos(kinds=faults, settle_s=0.0) if faults else nullcontext():
        await deployment.run()
    await deployment.recover()
    if faults:
        await sim.sleep(REDELIVERY_S)
    await load.check(row.kind, crashes="crash" in faults)
    assert load.events, "no event was confirmed"
    assert faults or load.requests, "no request was confirmed"
