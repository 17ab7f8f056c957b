"""What idle entity classes cost the broker, as their number grows."""

from __future__ import annotations

import asyncio
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, cast

from agentbus import Message, Node, on
from agentbus.entities import Entity, EntityContext
from agentbus.transports.nats._snapshots import call, list_streams

from .._harness.frame import Ground, Measures
from .._harness.processes import child
from .._harness.realm_servers import World
from ..child import Channel
from .sweep import Cost, Sweep

NODES = 8
ROOM_BYTES = 64 << 20
"""With its default size, a release may have no room for all buckets."""


class Posting(Message, package="growth"):
    account: str


class Visit(Message, package="growth"):
    pass


def entity_for(topic: str) -> Entity:
    class Accounts(Entity):
        state = Posting

        @on(Posting, key="account", topic=topic)
        async def post(self, posting: Posting, ctx: EntityContext[Posting]) -> None:
            ctx.state = posting

    return Accounts()


async def totals(operator: Node) -> tuple[int, int]:
    """Return the server's own counts of stored writes and of API calls."""
    transport = cast("Any", operator.transport)
    writes = sum(each["state"]["last_seq"] for each in await list_streams(transport))
    return writes, (await call(transport, "INFO", {}))["api"]["total"]


async def rates(operator: Node, seconds: int, *, other_events: bool) -> tuple[float, float]:
    """Return the writes and the API calls per second."""
    writes, calls = await totals(operator)
    began_s = time.monotonic()
    while time.monotonic() - began_s < seconds:
        if other_events:
            await operator.publish(Visit(), durable=True)
        await asyncio.sleep(1)
    later_writes, later_calls = await totals(operator)
    took_s = time.monotonic() - began_s
    return (later_writes - writes) / took_s, (later_calls - calls) / took_s


async def measure(channel: Channel, *, classes: int, seconds: int) -> Measures:
    """Run in a child process, which creates the realm with its own version."""
    names = [f"book{number}" for number in range(classes)]
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        world = World(folder, entities=names, rooms=dict.fromkeys(names, ROOM_BYTES))
        stack.callback(world.stop)
        world.start()
        await stack.enter_async_context(world.enroller())
        operator = await stack.enter_async_context(world.node("admin", role="operator", valid_s=3600))
        for number in range(NODES):
            agents = {name: entity_for(name) for name in names}
            await stack.enter_async_context(world.node(f"n{number}", agents, names=names, valid_s=3600))
        await asyncio.sleep(seconds / 3)
        writes, calls = await rates(operator, seconds, other_events=False)
        busy_writes, busy_calls = await rates(operator, seconds, other_events=True)
    return {"writes": writes, "calls": calls, "busy_writes": busy_writes, "busy_calls": busy_calls}


COSTS = (
    Cost(measure="writes", unit="stored writes a second", bar=60),
    Cost(measure="busy_writes", unit="stored writes a second, beside other events", bar=60),
    Cost(measure="calls", unit="API calls a second"),
    Cost(measure="busy_calls", unit="API calls a second, beside other events"),
)


async def run(ground: Ground, size: int, packages: Path) -> Measures:
    options = {"classes": size, "seconds": ground.count(60, 1)}
    async with child(f"{__name__}:measure", options, deadline_s=900.0, packages=packages) as process:
        results = await process.expect("done")
    return {cost.measure: results[cost.measure] for cost in COSTS}


SWEEPS = (
    Sweep(
        name="idle-entities",
        title=f"Idle entity classes on {NODES} nodes",
        method=(
            f"{NODES} nodes with identities share one process and one nats-server, and each hosts all classes. The "
            "server counts for a minute without events, and for a minute with one unrelated durable event a second. "
            "Its count of API calls omits reads of single messages."
        ),
        grows="classes",
        sizes=(1, 30),
        run=run,
        costs=COSTS,
    ),
)
