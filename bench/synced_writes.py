"""Measure durable publishes, `Bucket.put` and entity requests on one server that syncs each write.

Each workload takes turns with its reference in short rounds, each in a process of its own. All of it runs twice: on
this machine's disk, and with 2 ms added to each sync. The second run also counts the syncs, and needs Linux.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import sys
import tempfile
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import nats
import uvloop

from agentbus import Agent, Context, Message, Node, rpc
from agentbus.entities import Entity, EntityContext
from agentbus.storage import Bucket
from bench._harness.checkout import extract
from harness.nats_server import NatsServer
from harness.slow_disk import SlowDisk

ROOT = Path(__file__).resolve().parent.parent
SLOW_S = 0.002
ROUND_S = 0.4
WARM_UP_S = 0.8
"""A node times single writes before it groups any, which takes this long on the slow disk."""

type Measure = Callable[[str, int, float], Awaitable[tuple[int, float]]]
"""Runs a workload with some concurrent callers for some seconds. Returns the number of calls, and their seconds."""


class Comparison(NamedTuple):
    workload: str
    reference: str
    callers: int
    is_reference_released: bool = False


COMPARISONS = (
    *(Comparison("durable publish", "nats-py", callers) for callers in (1, 4, 16, 64)),
    *(Comparison("Bucket.put", "Bucket.put", callers, is_reference_released=True) for callers in (1, 16, 64)),
    Comparison("entity request", "agent with Bucket.update", 1),
)


class Count(Message, package="bench.synced"):
    key: str = ""
    text: str = ""
    count: int = 0


class Counts(Entity):
    state = Count

    @rpc(Count, Count, key="key")
    async def add(self, request: Count, ctx: EntityContext[Count]) -> Count:
        ctx.state.count += 1
        return ctx.state


class BucketCounts(Agent):
    """Stores the same counter as `Counts` with one conditional write."""

    bucket: Bucket | None = None
    revision = 0
    count = 0

    @rpc(Count, Count)
    async def add(self, request: Count, ctx: Context) -> Count:
        self.bucket = self.bucket or await Bucket.open(ctx, "counts")
        self.count += 1
        state = Count(count=self.count)
        self.revision = await self.bucket.update(request.key, state.SerializeToString(), self.revision)
        return state


async def run_callers(call: Callable[[int], Awaitable[object]], callers: int, seconds: float) -> tuple[int, float]:
    now = asyncio.get_running_loop().time
    began_s, done = now(), 0

    async def caller(number: int) -> None:
        nonlocal done
        while now() - began_s < seconds:
            await call(number)
            done += 1

    await asyncio.gather(*map(caller, range(callers)))
    return done, now() - began_s


async def serve(url: str, realm: str, role: str) -> None:
    """Measure one round for each line of the standard input."""
    ids = count()
    client: Any = await nats.connect(url)  # pyright: ignore[reportUnknownMemberType]
    jetstream = client.jetstream()
    await jetstream.add_stream(name="raw", subjects=["raw.>"])
    async with Node(url, realm=realm, agents=[Counts(), BucketCounts()] if role == "host" else []) as node:
        bucket = await Bucket.open(node, "values")
        calls: dict[str, Callable[[int], Awaitable[object]]] = {
            "durable publish": lambda _: node.publish(Count(text="x" * 100), durable=True),
            "nats-py": lambda _: jetstream.publish(
                "raw.a", Count(text="x" * 100).SerializeToString(), headers={"Nats-Msg-Id": str(next(ids))}
            ),
            "Bucket.put": lambda number: bucket.put(f"key{number}", bytes(100)),
            "entity request": lambda _: node.request(Count(key="k"), Count, to="counts", timeout_s=30),
            "agent with Bucket.update": lambda _: node.request(Count(key="k"), Count, to="bucket-counts", timeout_s=30),
        }
        print(flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            workload, callers, seconds = json.loads(line)
            print(json.dumps(await run_callers(calls[workload], callers, seconds)), flush=True)
    await client.close()


@asynccontextmanager
async def worker(source: Path, url: str, realm: str, role: str = "caller") -> AsyncGenerator[Measure]:
    """Start a process that imports agentbus from `source`."""
    pipe = asyncio.subprocess.PIPE
    environment = {
        **os.environ,
        "PYTHONPATH": f"{source}{os.pathsep}{ROOT}",
        "SYNCED_WORKER": json.dumps([url, realm, role]),
    }
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-P", __file__, env=environment, stdin=pipe, stdout=pipe
    )
    stdin, stdout = process.stdin, process.stdout
    assert stdin is not None
    assert stdout is not None

    async def measure(workload: str, callers: int, seconds: float) -> tuple[int, float]:
        stdin.write(json.dumps([workload, callers, seconds]).encode() + b"\n")
        return json.loads(await stdout.readline())

    try:
        await stdout.readline()
        yield measure
    finally:
        stdin.close()
        await process.wait()


async def compare(each: Comparison, sides: tuple[Measure, Measure], rounds: int, flushes: Callable[[], int]) -> str:
    rates: tuple[list[float], list[float]] = ([], [])
    syncs = [0.0, 0.0]
    for number in range(rounds + 1):
        for side, workload in enumerate((each.workload, each.reference)):
            before = flushes()
            calls, seconds = await sides[side](workload, each.callers, ROUND_S if number else WARM_UP_S)
            if number:
                rates[side].append(calls / seconds)
                syncs[side] += (flushes() - before) / calls / rounds
    ratios = [own / other for own, other in zip(*rates, strict=True)]
    reference = "the release" if each.is_reference_released else each.reference
    counted = f"; {syncs[0]:.2f} syncs each against {syncs[1]:.2f}" if any(syncs) else ""
    return (
        f"{each.workload}, {each.callers} at once: {median(rates[0]):,.0f}/s, {median(ratios):.2f}x the rate of "
        f"{reference} ({min(ratios):.2f} to {max(ratios):.2f}){counted}"
    )


async def measure_disk(folder: Path, released: Path, asked: argparse.Namespace, flushes: Callable[[], int]) -> None:
    server = NatsServer(folder, jetstream="sync_interval: always").start()
    async with AsyncExitStack() as stack:
        stack.callback(server.stop)
        await stack.enter_async_context(worker(ROOT, server.url, "current", "host"))
        current = await stack.enter_async_context(worker(ROOT, server.url, "current"))
        earlier = await stack.enter_async_context(worker(released, server.url, "earlier"))
        for each in COMPARISONS:
            if asked.only in each.workload:
                sides = (current, earlier if each.is_reference_released else current)
                print(f"{folder.name} disk, {await compare(each, sides, asked.rounds, flushes)}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.synced_writes", description=__doc__)
    parser.add_argument("--commit", default="0.5.0", help="the earlier version or commit (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="the number of rounds of each workload (default: 5)")
    parser.add_argument("--only", default="", metavar="TEXT", help="run only the workloads whose names contain TEXT")
    asked = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder, disk = Path(name), SlowDisk(SLOW_S)
        extract(asked.commit, folder)
        for each in ("local", "slow"):
            (folder / each).mkdir()
        asyncio.run(measure_disk(folder / "local", folder, asked, lambda: 0))
        disk.run(measure_disk(folder / "slow", folder, asked, lambda: disk.flushes))


if __name__ == "__main__":
    if settings := os.environ.get("SYNCED_WORKER"):
        uvloop.run(serve(*json.loads(settings)))
    else:
        main()
