"""Runs a row as a scenario for `explore`."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import nullcontext

from agentbus import Agent
from agentbus.testing import Simulation

from .deployment import Deployment
from .load import Load
from .table import Row

PAUSE_S = 0.2
RECOVERY_S = 600.0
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
        async with asyncio.timeout(RECOVERY_S):
            while (node := self._sim.running(name)) is None or node.not_ready:
                await self._sim.sleep(0.5)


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
    await load.check()
    assert load.events, "no event was confirmed"
    assert faults or load.requests, "no request was confirmed"
