"""Connects each signal in the town to the agent of its crossing."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from agentbus import AgentBusError, Node
from agentbus.testing import Simulation

from .crossing import Crossing, Readings, Signal
from .town import CROSSINGS, Town


def control(town: Town, failed_agents: Collection[str] = (), failed_sensors: Collection[str] = ()) -> None:
    """Run the town under max-pressure control. The failures happen when a third of the vehicles have set out."""
    signals = {name: Signal(town.fixed_plan(name)) for name in CROSSINGS}
    failure_s = town.seconds // 3

    async def choose(roadside: Node, name: str) -> int:
        """Ask the agent. Without readings or without a reply, the signal follows its fixed plan."""
        signal = signals[name]
        if name not in failed_sensors or town.now < failure_s:
            readings = Readings(phases=[town.count(name, lights) for lights, _ in signal.plan], green=signal.green)
            with suppress(AgentBusError):
                return (await roadside.request(Crossing.choose, readings, to=name, timeout_s=0.1)).phase
        return signal.fixed_choice(town.now)

    async def scenario(sim: Simulation) -> None:
        for name in CROSSINGS:
            await sim.node(name, agents={name: Crossing()})
        roadside = await sim.node("roadside")
        while town.step():
            if town.now == failure_s:
                for name in sorted(set(failed_agents)):
                    sim.crash(name)
            for name, signal in signals.items():
                if signal.may_change(town.now):
                    signal.change(await choose(roadside, name), town.now)
                town.show(name, signal.lights(town.now))

    Simulation().run(scenario)
