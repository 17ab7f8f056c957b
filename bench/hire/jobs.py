"""``python -m bench.hire.jobs``: jobs with chunks of unequal length, on three servers with identities.

Each job has 500 chunks and 20 providers with a `record` of 1,000. A random tenth of the chunks takes 20 times as long
as the others. The providers sleep instead of computing, so that they need no 20 CPU cores. The buyer has its own
process. The first job runs undisturbed. In the second job, the buyer is killed halfway and started again.

The exit status is 1 if a bar is missed.

A short chunk takes 0.5 s. The time includes finding the providers and paying them, and its reference is the work
divided evenly. Only running chunks may run again after the kill, and the ledger must show one payment for each stored
result.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from agentbus import Context, Node, on_start
from agentbus.hire import Outcome, Provider, compute
from agentbus.market import EscrowClient, EscrowLedger, audit
from agentbus.observability._log_setup import configure
from agentbus.security import Credentials, Identity
from harness.realm_servers import World

from .__main__ import missed, show

SIZE, PRICE, SHORT_S = 500, 10, 0.5
NAMES = [f"provider-{number}" for number in range(20)]
LONG = set(Random(1).sample(range(SIZE), SIZE // 10))
DURATIONS_S = {b"%d" % index: SHORT_S * (20 if index in LONG else 1) for index in range(SIZE)}


@dataclass
class Runs:
    """The providers' own count of one job."""

    started: list[bytes] = field(default_factory=list[bytes])
    finished: list[bytes] = field(default_factory=list[bytes])
    halfway: asyncio.Event = field(default_factory=asyncio.Event)


RUNS = {b"whole": Runs(), b"killed": Runs()}


class Sleeper(Provider):
    @on_start
    async def open_account(self, ctx: Context) -> None:
        await EscrowClient(ctx).open(f"{ctx.me}-opens", ctx.me)

    async def execute(
        self, program: bytes, chunk: bytes, fuel: int, memory: int, ctx: Context, **features: bool
    ) -> Outcome:
        runs = RUNS[program]
        runs.started.append(chunk)
        await asyncio.sleep(DURATIONS_S[chunk])
        runs.finished.append(chunk)
        if len(runs.finished) == SIZE // 2:
            runs.halfway.set()
        return Outcome(chunk)


async def buy(identity: str, name: str) -> None:
    async with Node(identity=Identity(Credentials.load(identity))) as node:
        address, began = await node.content.put(name.encode()), time.monotonic()
        record = dict.fromkeys(NAMES, 1000)
        job = await compute(
            node, address, list(DURATIONS_S), limit=2 * SIZE * PRICE, check="adaptive", record=record, id=name
        )
        assert job.results == list(DURATIONS_S)
        print(json.dumps({"paid": job.paid, "runs": job.runs, "took_s": time.monotonic() - began}))


@asynccontextmanager
async def buyer(identity: Path, name: str) -> AsyncGenerator[asyncio.subprocess.Process]:
    """Run the buyer's process, and kill it at the end of the block."""
    command = (sys.executable, "-m", "bench.hire.jobs", "--child", str(identity), name)
    process = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE)
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def complete(identity: Path, name: str) -> dict[str, float]:
    async with buyer(identity, name) as process:
        return json.loads((await process.communicate())[0])


async def whole(identity: Path) -> None:
    job = await complete(identity, "whole")
    started, ideal_s = len(RUNS[b"whole"].started), sum(DURATIONS_S.values()) / len(NAMES)
    show("runs", f"{started} started, {job['runs']} paid", f"{SIZE} chunks", "560", started <= 560)
    ratio = job["took_s"] / ideal_s
    show("time", f"{job['took_s']:.1f} s, {ratio:.2f}x", f"{ideal_s:.1f} s if divided evenly", "1.5x", ratio <= 1.5)


async def killed(identity: Path, bank: Node) -> None:
    runs, escrow = RUNS[b"killed"], EscrowClient(bank)
    before = await escrow.balance("buyer")
    async with buyer(identity, "killed"), asyncio.timeout(300):
        await runs.halfway.wait()
    earlier = list(runs.started)
    job = await complete(identity, "killed")
    again = len(set(earlier) & set(runs.started[len(earlier) :]))
    value = f"{again} of the {len(set(earlier))} chunks that were started"
    show("run again after the kill", value, f"{len(NAMES)} were running", "not more", again <= len(NAMES))
    paid, sound = before - await escrow.balance("buyer"), (await audit(bank)).sound
    exact = sound and paid == job["paid"] == job["runs"] * PRICE
    show("paid in both attempts", f"{paid} on the ledger", f"{job['runs']} stored results at {PRICE}", "equal", exact)


async def measure(world: World, identity: Path) -> None:
    credentials = world.credentials("buyer", names=())
    credentials.save(identity)
    # With this credit, the kill finds both payments and debts at every provider.
    providers = {name: Sleeper(PRICE, credit=10 * PRICE) for name in NAMES}
    async with (
        world.enroller(),
        world.node("bank", {"ledger": EscrowLedger(issuer="bank")}, names=("ledger", "escrow")) as bank,
        world.node("farm", providers, names=NAMES),
    ):
        async with Node(identity=Identity(credentials)) as node:
            await EscrowClient(node).open("buyer-opens", "buyer")
        await EscrowClient(bank).transfer("buyer-pays-in", "bank", "buyer", 10**6)
        await whole(identity)
        await killed(identity, bank)


def main(arguments: list[str]) -> int:
    configure("error")
    if arguments[:1] == ["--child"]:
        asyncio.run(buy(*arguments[1:]))
        return 0
    if arguments:
        print(__doc__)
        return 0 if "--help" in arguments else 2
    with tempfile.TemporaryDirectory() as folder:
        os.environ["AGENTBUS_HOME"] = folder
        world = World(Path(folder), servers=3, escrows=("escrow",))
        try:
            for number in (1, 2, 3):
                world.start(number)
            asyncio.run(measure(world, Path(folder, "buyer.id")))
        finally:
            world.stop()
    return int(bool(missed))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
