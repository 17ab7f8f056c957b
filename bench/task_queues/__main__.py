"""``make bench-task-queues``: jobs compared with the tasks of Celery, Dramatiq and Taskiq on Redis.

The task queues store their tasks and results in Redis, which runs without persistence. These jobs are not stored.
The parts ``unequal`` and ``equal`` time long jobs in a farm of workers, and ``deployments`` replaces the workers under
load. farm.py and rolling_deployments.py describe their methods.

The part ``turns`` compares the rate of durable turns with DBOS on PostgreSQL, and counts the syncs. ``cluster-turns``
compares their CPU time with agentbus 0.4.0 on three servers. turns.py describes both methods. The parts ``workflows``
and ``limits`` compare submitted turns, signals and limits with DBOS, and are described in workflows.py and limits.py.

In the part ``rates``, each system has one client process and two worker processes. The task adds 1 to a number, and the
client checks every result.

The client submits a group of jobs, called a wave, and awaits all their results. agentbus has 8 bidders with equal costs
and default settings. The targets against the faster of Celery and Dramatiq are 2x for single jobs and 1.5x for waves.

The Redis clients use hiredis. Celery uses the solo pool and unlimited prefetching. Dramatiq has one thread,
prefetches 64 tasks, and uses only the results middleware. Taskiq uses a Redis list, and polls for results without a
pause.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from rich.console import Console

from agentbus.transports.embedded._guardian_launcher import find_server

from .._harness import machine, table
from .._harness.checkout import extract
from .._harness.frame import Comparison, Figure, Ground, Measures, Outcome, Side, measure
from .._harness.processes import ROOT, Child
from . import farm, limits, rolling_deployments, turns, workflows
from .programs import CELERY, DRAMATIQ, PACKAGE, program, start_child, start_server

PARTS = ("rates", *farm.SPEEDS, "deployments", "turns", "cluster-turns", "workflows", "limits")
PARTS_WITH_REDIS = {"rates", *farm.SPEEDS}
PARTS_WITH_POSTGRES = {"turns", "workflows", "limits"}
EARLIER_TURNS = "0.4.0"
BIDDERS = 8
BARS = {1: 2.0, 64: 1.5}
"""The required ratio to the faster of Celery and Dramatiq, by the number of jobs in a wave."""
DISTRIBUTIONS = ("celery", "dramatiq", "taskiq", "taskiq-redis", "redis", "hiredis", "dbos")


class Peer(NamedTuple):
    """A task queue: its module in this package, the commands that start its two workers, and their environment."""

    module: str
    commands: Sequence[str]
    environment: Sequence[str] = ()


PEERS = {
    "Celery": Peer("celery_side", [f"{CELERY} -n first", f"{CELERY} -n second"], ["PYTHONWARNINGS=ignore"]),
    "Dramatiq": Peer("dramatiq_side", [f"{DRAMATIQ} --processes 2"], ["dramatiq_queue_prefetch=64"]),
    # Dramatiq backs off from an empty queue. Constant polling speeds up single tasks, but uses CPU time while idle.
    "Dramatiq, 1 ms polls": Peer(
        "dramatiq_side", [f"{DRAMATIQ} --processes 2"], ["dramatiq_queue_prefetch=64", "dramatiq_worker_timeout=2"]
    ),
    "Taskiq": Peer("taskiq_side", [f"taskiq worker {PACKAGE}.taskiq_side:broker --workers 2 --log-level ERROR"]),
}

Round = Callable[[int, float], Awaitable[Measures]]
"""Measures waves of a given width for a number of seconds."""


async def run_round(client: Child, width: int, seconds: float) -> Measures:
    client.tell(width=width, seconds=seconds)
    return {"rate": (await client.expect("round"))["rate"]}


async def start_agentbus(stack: AsyncExitStack, url: str, packages: Path) -> Round:
    names = [f"bidder-{number}" for number in range(BIDDERS)]
    for half in (names[::2], names[1::2]):
        await start_child(stack, "agentbus_side:worker", packages=packages, url=url, names=half)
    return partial(run_round, await start_child(stack, "agentbus_side:client", packages=packages, url=url))


async def start_peer(stack: AsyncExitStack, peer: Peer, python: str, url: str) -> Round:
    """Start a peer. Its workers are paused after each round, because their polling would slow the other systems."""
    os.environ["BENCH_REDIS_URL"] = url
    workers = [program("env", *peer.environment, python, "-m", *line.split()) for line in peer.commands]
    groups = [await stack.enter_async_context(worker) for worker in workers]
    client = await start_child(stack, f"{peer.module}:client", python)

    async def run(width: int, seconds: float) -> Measures:
        for group in groups:
            os.killpg(group, signal.SIGCONT)
        measures = await run_round(client, width, seconds)
        for group in groups:
            os.killpg(group, signal.SIGSTOP)
        return measures

    return run


async def print_growth(stack: AsyncExitStack, url: str, packages: Path, rounds: int) -> None:
    for bidders in (8, 80, 800):
        process = await start_child(
            stack, "agentbus_side:cpu_time", packages=packages, url=url, bidders=bidders, rounds=rounds
        )
        job_s = (await process.expect("done"))["job_s"]
        await process.ended()
        print(f"CPU time of one job with {bidders} bidders, without the server: {job_s * 1000:.2f} ms", flush=True)


def figure(systems: dict[str, Round], width: int, seconds: float) -> Figure:
    async def run(name: str, _: Ground) -> Measures:
        await systems[name](width, seconds / 10)  # The paused workers wake up.
        return await systems[name](width, seconds)

    rates = partial(Comparison, measure="rate", unit="jobs/s", ours="agentbus")
    title = "one at a time" if width == 1 else f"waves of {width}"
    return Figure(
        name=title,
        title=f"Jobs, {title}",
        method="The client submits a wave of jobs, and waits for all their results.",
        sides=tuple(Side(name, partial(run, name)) for name in systems),
        comparisons=(
            rates(
                title="the faster of Celery and Dramatiq",
                best_of=tuple(name for name in PEERS if name != "Taskiq"),
                bar=BARS[width],
            ),
            *(rates(title=name, theirs=name) for name in PEERS),
        ),
    )


async def compare_rates(ground: Ground, redis_url: str, rounds: int) -> list[Outcome]:
    seconds = 0.1 if ground.quick else 1.0
    packages = ground.release or ROOT
    async with AsyncExitStack() as stack:
        await print_growth(stack, ground.url, packages, rounds)
        systems = {"agentbus": await start_agentbus(stack, ground.url, packages)}
        for database, (name, peer) in enumerate(PEERS.items()):
            systems[name] = await start_peer(stack, peer, ground.peers(name), f"{redis_url}/{database}")
        for warm_up in systems.values():
            await warm_up(max(BARS), seconds)
        return [await measure(figure(systems, width, seconds), ground, rounds) for width in BARS]


async def run_part(part: str, options: argparse.Namespace, redis: str, python: str) -> list[Outcome]:
    """Measure one of `PARTS` on new servers."""
    rounds = 1 if options.quick else options.rounds
    async with AsyncExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-task-queues-"))
        nats = (str(find_server()), "-a", "127.0.0.1", "-js", "-sd", folder, "-l", f"{folder}/nats.log")
        ground = Ground(f"nats://{await start_server(stack, *nats)}", options.quick, lambda _: python)
        if options.release:
            ground.release = Path(folder)
            extract(options.release, ground.release)
        if part == "deployments":
            return [await rolling_deployments.measure(ground)]
        if part == "turns":
            return await asyncio.to_thread(turns.against_dbos, ground, rounds)
        if part == "workflows":
            return await workflows.compare(ground, rounds)
        if part == "limits":
            return await limits.compare(ground, rounds)
        if part == "cluster-turns":
            earlier = Path(tempfile.mkdtemp(dir=folder))
            extract(EARLIER_TURNS, earlier)
            return await turns.against_release(ground, rounds, EARLIER_TURNS, earlier)
        address = await start_server(stack, redis, "--bind", "127.0.0.1", "--save", "", "--dir", folder)
        if part == "rates":
            return await compare_rates(ground, f"redis://{address}", rounds)
        return await farm.compare(ground, f"redis://{address}", part, rounds, options.stretch)


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog=f"python -m {PACKAGE}", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--peers", type=Path, default=ROOT / ".venv-task-queues", help="the peers' virtual environment")
    parser.add_argument("--rounds", type=int, default=5, help="rounds or seeds per comparison (default: 5)")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS, help="the parts to run (default: all)")
    parser.add_argument("--stretch", type=int, choices=range(1, 9), default=1, help="factor for farm job durations")
    parser.add_argument("--release", help="a version or git revision of agentbus to measure instead of this checkout")
    parser.add_argument("--quick", action="store_true", help="smoke test with one short round")
    parser.add_argument("--check", action="store_true", help="exit with status 1 if a figure misses its target")
    options = parser.parse_args(argv)
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    peers: Path = options.peers.absolute()
    python = shutil.which("python", path=peers / "bin")
    redis = shutil.which("redis-server", path=peers / "redis/bin") or shutil.which("redis-server") or ""
    needs_redis = not PARTS_WITH_REDIS.isdisjoint(options.only)
    if python is None or (needs_redis and not redis):
        parser.error("Redis or the peers are not installed. Run `make bench-task-queues`.")
    os.environ["PATH"] = f"{peers / 'postgres/bin'}{os.pathsep}{os.environ['PATH']}"
    needs_postgres = not PARTS_WITH_POSTGRES.isdisjoint(options.only)
    if needs_postgres and shutil.which("initdb") is None:
        parser.error("PostgreSQL is not installed. Run `make bench-task-queues`.")
    versions = subprocess.check_output([python, "-c", machine.ASK, *DISTRIBUTIONS])
    about = machine.description() | {"peers": json.loads(versions)}
    outcomes = [outcome for part in options.only for outcome in asyncio.run(run_part(part, options, redis, python))]
    table.show(
        Console(width=None if sys.stdout.isatty() else 200), outcomes, about, machine.busy(about) or options.quick
    )
    if needs_redis:
        print(subprocess.check_output([redis, "--version"], text=True).partition(" sha=")[0])
        print("The task queues keep their tasks and results in Redis. The jobs of agentbus are not stored here.")
    if needs_postgres:
        print(subprocess.check_output(["postgres", "--version"], text=True).strip())
    if options.release:
        print(f"The measured version of agentbus is {options.release}.")
    verdicts = {row.verdict for outcome in outcomes for row in outcome.rows}
    return int("failed" in verdicts or "lost" in verdicts or (options.check and "missed" in verdicts))


if __name__ == "__main__":
    sys.exit(main())
