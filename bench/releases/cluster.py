"""Runs a row on three nats-servers with identities. All nodes are in this process, and stop gracefully."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from agentbus import Agent, Node
from agentbus.testing import RealmCluster
from harness.realm_servers import World

from .deployment import Deployment
from .load import Load
from .table import AGENT, Row

PAUSE_S = 0.01


class RealMachines:
    """Implements `Machines`."""

    def __init__(self, world: World, stack: AsyncExitStack) -> None:
        self._world = world
        self._stack = stack
        self._nodes: dict[str, Node] = {}

    async def start(self, name: str, agents: Mapping[str, Agent]) -> None:
        self._nodes[name] = await self._stack.enter_async_context(self._world.node(name, agents, names=list(agents)))

    async def stop(self, name: str) -> None:
        await self._nodes.pop(name).stop()

    async def recovered(self, name: str) -> None:
        """There are no faults."""


async def run_on_cluster(row: Row) -> str:
    """Return the counts of the row's messages. Raises `AssertionError` if one is lost or applied twice."""
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory()))
        buckets = dict.fromkeys(("checkpoints", "other"), ("{agent}.>",))
        world = World(folder, servers=3, entities=[AGENT], buckets=buckets)
        await stack.enter_async_context(RealmCluster(world.realm))
        await stack.enter_async_context(world.enroller())
        load = Load(await stack.enter_async_context(world.node("client")), PAUSE_S)
        operator = await stack.enter_async_context(world.node("operator", role="operator"))
        deployment = Deployment(row, RealMachines(world, stack), operator, load)
        await deployment.begin()
        await deployment.run()
        await load.check()
    return (
        f"{len(load.events)} events, {len(load.requests)} requests, {load.failed_requests} failed requests, "
        f"{len(deployment.repeated)} repeated steps"
    ) + "".join(f"\n    {times} times: {error}" for error, times in Counter(deployment.repeated).items())
