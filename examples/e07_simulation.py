"""Test agents in a simulation, in virtual time, on a network that delays and loses messages.

An hour of virtual time takes milliseconds. The seed determines everything that happens, so a failing test fails in the
same way each time. pytest can run `test_thermostat` directly::

    pytest examples/e07_simulation.py
"""

from __future__ import annotations

import sys
from contextlib import suppress
from pathlib import Path

from agentbus import Agent, Context, DeadlineExceeded, on
from agentbus.testing import Simulation

if not __package__:  # Run as a file, so make the `examples` package importable.
    sys.path[0] = str(Path(__file__).resolve().parents[1])

from examples.climate import Sensor, Thermostat
from examples.climate.v1.climate_pb2 import Alarm, TargetReply, TargetRequest
from examples.starting import parse_url


class Watchman(Agent):
    """Counts alarms."""

    def __init__(self) -> None:
        self.alarms = 0

    @on(Alarm)
    async def hear(self, alarm: Alarm, ctx: Context) -> None:
        """Count an alarm."""
        self.alarms += 1


async def scenario(sim: Simulation) -> str:
    """Overheat a room, disconnect the thermostat, and then crash its node."""
    watchman = Watchman()
    await sim.node("a", agents=[Thermostat(21.0)])
    b = await sim.node("b", agents=[Sensor(celsius=60.0), watchman])
    sim.link(delay_s=(0.01, 0.05), loss=0.1)

    await sim.sleep(60.0)
    before = watchman.alarms
    assert 30 < before <= 61, "a minute of readings, one a second; some readings and alarms are lost"

    sim.partition({"a"}, {"b"})
    with suppress(DeadlineExceeded):
        await b.request(TargetRequest(), TargetReply, to="thermostat", timeout_s=1.0)
        raise AssertionError("a reply cannot cross a partition")
    await sim.sleep(30.0)
    assert watchman.alarms <= before + 1, "a node that is cut off receives nothing"
    sim.heal()

    sim.crash("a")
    await sim.restart("a")
    sim.link(delay_s=(0.01, 0.05), loss=0.0)
    reply = await b.request(TargetRequest(), TargetReply, to="thermostat", timeout_s=1.0)
    assert reply.celsius == 21.0, "the agent was restarted with the same arguments"
    return f"{before} alarms in the first minute, none while cut off, {reply.celsius:g} degrees after the crash"


def test_thermostat() -> None:
    """Run the scenario as an ordinary test."""
    Simulation(seed=7).run(scenario)


def main() -> None:
    """Run the scenario twice with one seed, and once with another. The URL is ignored, because there is no broker."""
    parse_url(__name__)
    runs = [Simulation(seed=seed) for seed in (7, 7, 8)]
    for sim in runs:
        print(f"seed {sim.seed}: {sim.run(scenario)}")
    logs = [str(sim.log) for sim in runs]
    print(f"the same seed, the same log: {logs[0] == logs[1]}; another seed, another log: {logs[0] != logs[2]}")


if __name__ == "__main__":
    main()
