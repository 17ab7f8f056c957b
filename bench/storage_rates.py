"""Compare the rates of durable events and of `Bucket.put` with those of an earlier version, without faults.

Both versions use the same three servers and three replicas, with and without identities. Each version runs in a process
of its own, and the two take turns in short rounds. The earlier commit is taken from the repository's history.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import sys
import tempfile
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from statistics import median

from google.protobuf.wrappers_pb2 import BytesValue

from agentbus import Node, StreamLimits
from agentbus.security import Identity, KeyPair
from agentbus.security.enroller import Enroller
from agentbus.security.realm import Layout, Wanted, create
from agentbus.storage import Bucket
from agentbus.testing import Cluster, RealmCluster
from agentbus.testing._nats_cluster import free_ports
from bench._harness.checkout import extract

ROOT = Path(__file__).resolve().parent.parent
REALM, VERSIONS = "rates", ("earlier", "current")
WORKLOADS = {
    "durable events, 64 at once": (64, 128),
    "Bucket.put, one at a time": (1, 128),
    "Bucket.put, 64 at once": (64, 128),
    "Bucket.put, 64 at once, 20 kB": (64, 20_000),
}
"""The number of concurrent writers of each workload, and the size of its values in bytes."""


async def rate_of(write: Callable[[int], Awaitable[object]], writers: int, seconds: float) -> float:
    """Return the acknowledged writes per second."""
    began_s, done = time.perf_counter(), 0

    async def writer(number: int) -> None:
        nonlocal done
        while time.perf_counter() - began_s < seconds:
            await write(number)
            done += 1

    await asyncio.gather(*map(writer, range(writers)))
    return done / (time.perf_counter() - began_s)


async def serve(place: str) -> None:
    """Measure one round for each line of the standard input. `place` is a URL or an identity file."""
    if place.endswith(".id"):
        node = Node(identity=Identity.load(place))
    else:
        node = Node(place, realm=REALM, durable=StreamLimits(replicas=3))
    async with node:
        bucket = await Bucket.open(node.transport, "values", realm=REALM, replicas=3, timeout_s=30)

        def publish(value: bytes, _: int) -> Awaitable[object]:
            return node.publish(BytesValue(value=value), durable=True)

        def put(value: bytes, number: int) -> Awaitable[object]:
            return bucket.put(f"key{number}", value)

        while line := await asyncio.to_thread(sys.stdin.readline):
            workload, seconds = json.loads(line)
            write = put if workload.startswith("Bucket") else publish
            writers, size = WORKLOADS[workload]
            print(await rate_of(partial(write, bytes(size)), writers, seconds), flush=True)


@asynccontextmanager
async def cluster(folder: Path, *, identities: bool) -> AsyncGenerator[dict[str, str]]:
    """Start three servers, and yield the URL or the identity file for each version."""
    if not identities:
        async with Cluster(3) as plain:
            yield dict.fromkeys(VERSIONS, plain.url_of(0))
        return
    now_s, layout = int(time.time()), Layout(realm=REALM, buckets={"values": (">",)})
    realm = create(folder / "realm", layout, now_s=now_s, servers=3, ports=free_ports(6))
    for name in VERSIONS:
        pair = KeyPair.create()
        realm.enroll(pair, Wanted(key=pair.key, node=name, role="agent"), now_s, 86400).save(folder / f"{name}.id")
    enroller = Identity.load(realm.enroller / "enroller.id")
    async with RealmCluster(realm), Node(identity=enroller, agents={"enroller": Enroller(realm.enroller)}):
        yield {name: str(folder / f"{name}.id") for name in VERSIONS}


@asynccontextmanager
async def version(source: Path, place: str) -> AsyncGenerator[Callable[[str, float], Awaitable[float]]]:
    """Start a process that imports agentbus from `source`, and yield a function that measures one round in it."""
    pipe = asyncio.subprocess.PIPE
    environment = {**os.environ, "PYTHONPATH": f"{source}{os.pathsep}{ROOT}", "RATES_PLACE": place}
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-P", __file__, env=environment, stdin=pipe, stdout=pipe
    )
    stdin, stdout = process.stdin, process.stdout
    assert stdin is not None
    assert stdout is not None

    async def measure(workload: str, seconds: float) -> float:
        stdin.write(json.dumps([workload, seconds]).encode() + b"\n")
        return float(await stdout.readline())

    try:
        yield measure
    finally:
        stdin.close()
        await process.wait()


async def compare(earlier: Path, folder: Path, rounds: int, only: str, *, identities: bool) -> None:
    async with AsyncExitStack() as stack:
        places = await stack.enter_async_context(cluster(folder, identities=identities))
        before = await stack.enter_async_context(version(earlier, places["earlier"]))
        now = await stack.enter_async_context(version(ROOT, places["current"]))
        for workload in (each for each in WORKLOADS if only in each):
            pairs = [(await before(workload, 0.3), await now(workload, 0.3)) for _ in range(rounds + 1)][1:]
            ratios = [current / former for former, current in pairs]
            print(
                f"{'with' if identities else 'without'} identities, {workload}: {median(ratios):.2f}x "
                f"({min(ratios):.2f} to {max(ratios):.2f}), {median(current for _, current in pairs):,.0f}/s"
            )


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.storage_rates", description=__doc__)
    parser.add_argument("--commit", default="0.2.0-first", help="the version or commit (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=15, help="the number of rounds of each workload (default: 15)")
    parser.add_argument("--only", default="", metavar="TEXT", help="run only the workloads whose names contain TEXT")
    asked = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        extract(asked.commit, folder)
        for identities in (False, True):
            asyncio.run(compare(folder, folder, asked.rounds, asked.only, identities=identities))


if __name__ == "__main__":
    if place := os.environ.get("RATES_PLACE"):
        asyncio.run(serve(place))
    else:
        main()
