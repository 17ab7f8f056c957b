"""Connects each signal in the town to the agent of its crossing."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from agentbus import AgentBusError, Node
from agentbus.testing import Simulation

from .crossing import Crossing, Readings
from .town import Town


def control(town: Town, failed_agents: Collection[str] = (), failed_sensors: Collection[str] = ()) -> None:
    """Run the town under max-pressure control. The failures happen after a third of the time of departures."""
    signals = {name: program.signal() for name, program in town.programs.items()}
    agents = {name: f"crossing-{number}" for number, name in enumerate(signals)}  # SUMO's ids may contain "#" or ".".
    failure_s = max(1, town.seconds // 3)

    async def choose(roadside: Node, name: str) -> int:
        """Ask the agent. Without readings or without a reply, the signal follows its fixed plan."""
        signal = signals[name]
        if name not in failed_sensors or town.now < failure_s:
            readings = Readings(phases=[town.count(name, lights) for lights, _ in signal.plan], green=signal.green)
            with suppress(AgentBusError):
                return (await roadside.request(Crossing.choose, readings, to=agents[name], timeout_s=0.1)).phase
        return signal.fixed_choice(town.now)

    async def scenario(sim: Simulation) -> None:
        for name in agents.values():
            await sim.node(name, agents={name: Crossing()})
        roadside = await sim.node("roadside")
        while town.step():
            if town.now == failure_s:
                for name in sorted(set(failed_agents)):
                    sim.crash(agents[name])
            for name, signal in signals.items():
                if signal.may_change(town.now):
                    signal.change(await choose(roadside, name), town.now)
                town.show(name, signal.lights(town.now))

    Simulation().run(scenario)
