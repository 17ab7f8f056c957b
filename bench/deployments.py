"""Measure whether the records against replays of a month of deployments fit into a realm with default limits.

Each deployment starts three publishers and three workers with new keys and names. Each worker has five durable
handlers. The workers take turns, and each receives an event from every publisher on each of 500 topics, which gives the
largest number of records. No record expires during the run. The realm has one server,
which does not sync each write, because that does not change any size.

With `--live N`, only every Nth deployment and the last one handle events. The others store a copy of the records of the
last live deployment, under their own node names. The exit status is 0 if all events were handled.
"""

from __future__ import annotations

import asyncio
from argparse import ArgumentParser, Namespace
from contextlib import AsyncExitStack
from itertools import count
from pathlib import Path
from secrets import token_hex
from tempfile import TemporaryDirectory
from typing import cast

from google.protobuf.wrappers_pb2 import Int64Value

from agentbus import Agent, Context, Node, on
from agentbus.transports._interface import Inspecting, StoredMessage
from agentbus.transports._stream_specs import stamped
from harness.realm_servers import World

TOPICS, PUBLISHERS, HANDLERS, WORKERS = 500, 3, 5, 3
SEEN = "agentbus_plant_seen"
PATIENCE_S = 600.0


def handler(name: str, handled: set[tuple[str, int]]) -> Agent:
    class Handler(Agent):
        @on(Int64Value, durable=name)
        async def handle(self, event: Int64Value, ctx: Context) -> None:
            handled.add((name, event.value))

    return Handler()


async def deploy(world: World, number: int) -> None:
    """Run one deployment until all of its events are handled. Raises `TimeoutError`."""
    handled: set[tuple[str, int]] = set()
    async with AsyncExitStack() as nodes, asyncio.timeout(PATIENCE_S):
        publishers = [await nodes.enter_async_context(world.node(f"web-{number}-{each}")) for each in range(PUBLISHERS)]
        values = count()
        for worker in range(WORKERS):
            for node in publishers:
                await asyncio.gather(
                    *(
                        node.publish(Int64Value(value=next(values)), topic=f"meter{topic}", durable=True)
                        for topic in range(TOPICS)
                    )
                )
            agents = {f"handler{each}": handler(f"handler{each}", handled) for each in range(HANDLERS)}
            async with world.node(f"worker-{number:03}-{worker}", agents):
                while len(handled) < (worker + 1) * PUBLISHERS * TOPICS * HANDLERS:  # noqa: ASYNC110
                    await asyncio.sleep(0.1)


async def records_between(admin: Node, after: int, last: int) -> list[StoredMessage]:
    queue: asyncio.Queue[StoredMessage] = asyncio.Queue()
    following = await admin.transport.follow(SEEN, ("plant.seen.>",), queue.put_nowait, after=after)
    records = [await queue.get()]
    while records[-1].sequence < last:
        records.append(await queue.get())
    following.stop()
    return records


async def store_copies(world: World, number: int, records: list[StoredMessage]) -> None:
    """Store records with headers like the originals, as the workers of another deployment. Raises `StorageFull`."""
    for worker in range(WORKERS):
        own = [record for record in records if record.subject.split(".")[2].endswith(f"-{worker}")]
        async with world.node(f"worker-{number:03}-{worker}") as node:
            for record in own:
                subject = f"plant.seen.{node.name}.{record.subject.split('.', 3)[3]}"
                headers = stamped(token_hex(16), record.headers, 0, subject, None)
                if record is own[-1]:  # Only the last write is acknowledged, and the caller counts the records.
                    await node.transport.store(subject, record.body, message_id=token_hex(16), timeout_s=PATIENCE_S)
                else:
                    node.transport.send(subject, record.body, headers=headers)


async def measure(world: World, options: Namespace) -> None:
    async with world.enroller(), world.node("admin", role="operator", valid_s=86400) as admin:
        inspector = cast("Inspecting", admin.transport)
        records: list[StoredMessage] = []
        last = 0
        for number in range(1, options.deployments + 1):
            began_s = asyncio.get_running_loop().time()
            is_live = (number - 1) % options.live == 0 or number == options.deployments
            await (deploy(world, number) if is_live else store_copies(world, number, records))
            state = await inspector.stream_state(SEEN)
            if not is_live and state.last - last != len(records):
                raise SystemExit(f"deployment {number} stored {state.last - last} of {len(records)} records")
            print(
                f"deployment {number} ({'live' if is_live else 'copied'}, "
                f"{asyncio.get_running_loop().time() - began_s:.0f} s): {state.messages:,} records, "
                f"{state.size / 2**20:,.1f} of {state.limits.max_bytes >> 20:,} MiB",
                flush=True,
            )
            if is_live and options.live > 1:
                records = await records_between(admin, last, state.last)
            last = state.last


def main() -> None:
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("--deployments", type=int, default=150)
    parser.add_argument("--live", type=int, default=1)
    options = parser.parse_args()
    with TemporaryDirectory() as folder:
        world = World(Path(folder))
        try:
            world.start()
            asyncio.run(measure(world, options))
        finally:
            world.stop()


if __name__ == "__main__":
    main()
