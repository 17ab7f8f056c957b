"""Check that an overload fails only the excess: a large burst completes work about as fast as a small one.

One caller starts all requests with ids, durable turns or durable publishes of a burst at once. Each burst gets a new
nats-server, a new worker and a new caller. These three processes are stopped for 75 ms of every 100 ms, and share one
CPU core on Linux, so together they get a quarter of a core. The server syncs its writes as `AGENTBUS_SYNC_INTERVAL`
says, by default each write.

The rate is the number of successful calls divided by the time until all calls have ended, or until ``--limit``. On a
busy machine, the rate per second of CPU time is more reliable. The program measures the current version and an earlier
one, which it takes from the repository's history.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any

import psutil

from agentbus import Agent, AgentBusError, Context, Message, Node, rpc
from agentbus.collector import short_pauses
from agentbus.entities import Entity, EntityContext
from bench._harness.checkout import extract
from harness.nats_server import NatsServer

ROOT = Path(__file__).resolve().parent.parent
BURSTS = {"requests": (6_000, 60_000), "turns": (500, 5_000), "publishes": (10_000, 100_000)}
REQUIRED_RATIO = 0.7
PERIOD_S, SHARE = 0.1, 0.25
KEYS = 1000
TIMEOUT_S = 600.0
"""The deadline of the requests and turns. The publishes have their default timeout."""


class Order(Message, package="bursts"):
    account: str


class Total(Message, package="bursts"):
    orders: int = 0


class Accounts(Entity):
    state = Total

    @rpc(Order, Total, key="account")
    async def add(self, order: Order, ctx: EntityContext[Total]) -> Total:
        ctx.state.orders += 1
        return ctx.state


class Desk(Agent):
    @rpc(Order, Total, durable=True)
    async def book(self, order: Order, ctx: Context) -> Total:
        return Total(orders=1)


def call_of(node: Node, kind: str) -> Callable[[int], Awaitable[object]]:
    def call(number: int) -> Awaitable[object]:
        order = Order(account=f"a{number % KEYS}")
        if kind == "requests":
            return node.request(order, Total, to="accounts", id=f"order{number}", timeout_s=TIMEOUT_S)
        if kind == "turns":
            return node.request(order, Total, to="desk", timeout_s=TIMEOUT_S)
        return node.publish(order, durable=True)

    return call


async def run_worker(url: str, kind: str) -> None:
    async with Node(url, agents={"requests": [Accounts()], "turns": [Desk()], "publishes": []}[kind]):
        with short_pauses():  # as in `agentbus run`
            print("ready", flush=True)
            await asyncio.to_thread(sys.stdin.readline)


async def run_caller(url: str, kind: str, size: int, limit_s: float) -> None:
    outcomes: Counter[str] = Counter()

    async def counted(number: int) -> None:
        try:
            await call(number)
        except AgentBusError as error:
            outcomes[type(error).__name__] += 1
        else:
            outcomes["done"] += 1

    async with Node(url) as node:
        call = call_of(node, kind)
        await asyncio.gather(*map(call, range(size, size + 64)))  # This creates the streams.
        print("ready", flush=True)
        await asyncio.to_thread(sys.stdin.readline)
        started_s = time.monotonic()
        await asyncio.wait([asyncio.ensure_future(counted(number)) for number in range(size)], timeout=limit_s)
        print(json.dumps({"seconds": time.monotonic() - started_s, "outcomes": outcomes}), flush=True)
        await asyncio.to_thread(sys.stdin.readline)


async def start(stack: AsyncExitStack, source: Path, *arguments: object) -> asyncio.subprocess.Process:
    """Start a worker or a caller that imports agentbus from `source`, and wait until it is ready."""
    environment = {**os.environ, "PYTHONPATH": f"{source}{os.pathsep}{ROOT}", "BURSTS_ROLE": json.dumps(arguments)}
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-P", __file__, env=environment, stdin=pipe, stdout=pipe, stderr=asyncio.subprocess.DEVNULL
    )

    async def stop() -> None:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()

    stack.push_async_callback(stop)
    assert process.stdout is not None
    if await process.stdout.readline() != b"ready\n":
        raise RuntimeError(f"the {arguments[0]} has not started")
    return process


def pin_to_one_core(pids: list[int]) -> None:
    if sys.platform == "linux":
        for thread in (each for pid in pids for each in Path(f"/proc/{pid}/task").iterdir()):
            with suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread.name), {max(os.sched_getaffinity(0))})


def cpu_s(pids: list[int]) -> float:
    return sum(sum(psutil.Process(pid).cpu_times()[:2]) for pid in pids)


async def throttle(pids: list[int]) -> None:
    pin_to_one_core(pids)
    while True:
        await asyncio.sleep(PERIOD_S * SHARE)
        try:
            for pid in pids:
                os.kill(pid, signal.SIGSTOP)
            await asyncio.sleep(PERIOD_S * (1 - SHARE))
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)


async def measure(source: Path, kind: str, size: int, limit_s: float) -> dict[str, Any]:
    """Run one burst, and return its seconds, its CPU time and the number of calls with each outcome."""
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        interval = os.environ.get("AGENTBUS_SYNC_INTERVAL") or "always"
        server = NatsServer(folder, jetstream=f'sync_interval: "{interval}"', extra=f'pid_file: "{folder}/pid"')
        stack.callback(server.start().kill)
        worker = await start(stack, source, "worker", server.url, kind)
        caller = await start(stack, source, "caller", server.url, kind, size, limit_s)
        assert caller.stdin is not None
        assert caller.stdout is not None
        pids = [int((folder / "pid").read_text()), worker.pid, caller.pid]
        before_s = cpu_s(pids)
        async with asyncio.TaskGroup() as tasks:
            throttling = tasks.create_task(throttle(pids))
            caller.stdin.write(b"go\n")
            result = json.loads(await caller.stdout.readline())
            throttling.cancel()
        return {**result, "cpu_s": cpu_s(pids) - before_s}


def compare_bursts(version: str, source: Path, kind: str, asked: argparse.Namespace) -> bool:
    """Print the rates of a small and a large burst. Return whether the large one is fast enough."""
    rates: list[float] = []
    for size in (max(1, round(each * asked.scale)) for each in BURSTS[kind]):
        result = asyncio.run(measure(source, kind, size, asked.limit))
        done, seconds = result["outcomes"].pop("done", 0), result["seconds"]
        rates.append(done / seconds)
        failures = "".join(f", {count:,} {name}" for name, count in result["outcomes"].items())
        speed = f"{rates[-1]:,.0f}/s, {done / result['cpu_s']:,.0f} per second of CPU time"
        print(f"{version}, {size:,} {kind}: {done:,} done in {seconds:.1f} s, {speed}{failures}", flush=True)
    ratio = rates[1] / rates[0] if rates[0] else 0.0
    print(f"{version}, {kind}: {ratio:.2f}x (required: {REQUIRED_RATIO}x)", flush=True)
    return ratio >= REQUIRED_RATIO


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.bursts", description=__doc__)
    parser.add_argument("--only", choices=BURSTS, help="run only this kind of burst")
    parser.add_argument("--commit", default="0.5.0", help="the earlier version, or '' for none (default: %(default)s)")
    parser.add_argument("--scale", type=float, default=1.0, help="a factor for the sizes of the bursts (default: 1)")
    parser.add_argument("--limit", type=float, default=120.0, help="the seconds for each burst (default: 120)")
    parser.add_argument("--check", action="store_true", help="exit with status 1 if a ratio is too low")
    asked = parser.parse_args()
    kinds = [asked.only] if asked.only else list(BURSTS)
    verdicts = [compare_bursts("current", ROOT, kind, asked) for kind in kinds]
    if asked.commit:
        with tempfile.TemporaryDirectory() as name:
            extract(asked.commit, Path(name))
            for kind in kinds:
                compare_bursts(asked.commit, Path(name), kind, asked)
    return int(asked.check and not all(verdicts))


if __name__ == "__main__":
    if role := json.loads(os.environ.get("BURSTS_ROLE", "[]")):
        asyncio.run((run_worker if role[0] == "worker" else run_caller)(*role[1:]))
    else:
        sys.exit(main())
