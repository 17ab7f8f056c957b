"""Nodes with identities that share one durable handler. They run in one process, with their own realm and servers."""

from __future__ import annotations

import asyncio
import os
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median
from typing import cast

from google.protobuf.wrappers_pb2 import Int64Value

from agentbus import Agent, Context, Node, on
from agentbus.security.realm._restore_access import streams_connection
from agentbus.transports.nats import NatsTransport
from harness.realm_servers import World
from harness.shaped_line import ShapedLine

from ..child import Channel

TIMEOUT_S = 420.0
"""It is shorter than the deadline of the process, which would leave the servers running."""


class Clerk(Agent):
    def __init__(self, handled: asyncio.Queue[str]) -> None:
        self._handled = handled

    @on(Int64Value, durable="clerk")
    async def file(self, order: Int64Value, ctx: Context) -> None:
        self._handled.put_nowait(ctx.node)


class Office:
    """A publisher, and the workers that handle its events. The workers connect to `url`, or else to any server."""

    def __init__(self, world: World, publisher: Node, url: str | None) -> None:
        self._world = world
        self._publisher = publisher
        self._url = url
        self._handled = asyncio.Queue[str]()

    async def send(self, count: int) -> set[str]:
        """Publish events at once, and return the nodes that have handled them."""
        await asyncio.gather(*(self._publisher.publish(Int64Value(), durable=True) for _ in range(count)))
        return {await self._handled.get() for _ in range(count)}

    async def start(self, stack: AsyncExitStack, numbers: range) -> list[Node]:
        """Start workers, and return when each has handled an event."""
        identities = [self._world.identity(f"w{number}") for number in numbers]
        nodes = [Node(self._url, identity=each, agents=[Clerk(self._handled)]) for each in identities]
        stack.push_async_callback(lambda: asyncio.gather(*(node.stop() for node in nodes)))
        await asyncio.gather(*(node.start(timeout_s=60) for node in nodes))
        idle = {node.name for node in nodes}
        while idle:
            idle -= await self.send(1)
        return nodes

    async def add_former_workers(self, count: int) -> None:
        """Run one worker, and store its replay record under the other names, which is far cheaper than running all."""
        async with AsyncExitStack() as stack:
            await self.start(stack, range(1))
        reader, stream = self._publisher.transport, self._publisher.streams.seen
        subjects = await reader.subjects(stream, f"{self._publisher.subjects.realm}.seen.w0.*.*")
        (subject,) = (each for each in subjects if each.split(".")[3].startswith("clerk--"))
        record = await reader.last(stream, subject)
        assert record is not None
        copies = [subject.replace(".w0.", f".w{number}.") for number in range(1, count)]
        async with streams_connection(self._world.realm) as writer:
            await asyncio.gather(*(writer.store(each, record.body, message_id=each) for each in copies))

    async def costs(self, workers: list[Node], rounds: int, burst: int) -> dict[str, float]:
        """Return the mean costs of an event, and the median duration of a round."""
        transports = [cast("NatsTransport", node.transport) for node in (self._publisher, *workers)]

        def totals() -> dict[str, float]:
            sent = sum(each.statistics().sent for each in transports)
            received = sum(each.statistics().received for each in transports)
            return {"requests": sent, "messages": sent + received, "cpu_ms": time.process_time() * 1e3}

        before = totals()
        durations_s: list[float] = []
        for _ in range(rounds):
            began_s = time.perf_counter()
            await self.send(burst)
            durations_s.append(time.perf_counter() - began_s)
        costs = {name: (total - before[name]) / (rounds * burst) for name, total in totals().items()}
        return {**costs, "latency_ms": median(durations_s) * 1e3}


async def share(
    channel: Channel,
    *,
    workers: int,
    rounds: int,
    burst: int = 1,
    former: int = 0,
    servers: int = 1,
    round_trip_s: float = 0.0,
) -> dict[str, float]:
    """Measure `rounds` of `burst` events, beside the replay records of `former` stopped workers."""
    async with AsyncExitStack() as stack, asyncio.timeout(TIMEOUT_S):
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        os.environ["AGENTBUS_HOME"] = str(folder / "home")
        world = World(folder, servers=servers)
        stack.callback(world.stop)
        for number in range(servers):
            world.start(number + 1)
        url = None
        if round_trip_s:
            line = await stack.enter_async_context(ShapedLine(world.port, mbit_per_s=1000, round_trip_s=round_trip_s))
            url = f"tls://127.0.0.1:{line.port}"
        await stack.enter_async_context(world.enroller())
        office = Office(world, await stack.enter_async_context(world.node("web")), url)
        if former:
            await office.add_former_workers(former)
        nodes = await office.start(stack, range(former, former + workers))
        await office.costs(nodes, 2 * workers, 1)  # warms up
        return await office.costs(nodes, rounds, burst)
