"""The 95th percentile of the job latency in a farm of three worker processes, each of which runs one job at a time.

The workers have speeds of 1:2:8, or equal speeds. Job sizes are log-normal with sigma 1. Jobs arrive as a Poisson
process at 60% of the farm's capacity, or in one batch. Each round has its own seed. The handlers sleep, so all systems
can run the same jobs at the same time, and see the same noise.

agentbus knows each job's exact duration through its cost method. A task queue cannot use that knowledge, and is at
its best if a worker takes a task only when it is free. Celery and Dramatiq therefore have a prefetch of one, and
Dramatiq polls at least every 10 ms instead of every second. Their tasks are timed until the handler returns, whereas
a job is timed until the buyer has the result. A model of an ideal queue without overhead shows what further tuning
could gain. A busy machine slows the task queues more than agentbus, so use ``--stretch`` there to lengthen the jobs.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from random import Random
from statistics import fmean, quantiles
from typing import Any

from .._harness.frame import Comparison, Figure, Ground, Measures, Outcome, judge
from .._harness.processes import ROOT, Child
from .agentbus_farm import POLICIES
from .client import TIMEOUT_S, Arrival
from .programs import CELERY, DRAMATIQ, program, start_child

SPEEDS = {"unequal": (1.0, 2.0, 8.0), "equal": (11 / 3,) * 3}
MEAN_SIZE_S = 0.9
UTILIZATION = 0.6
JOBS = {"steady": 200, "batch": 150}
BARS = {("unequal", "steady", "cooperative"): 0.8, ("unequal", "batch", "cooperative"): 1.1}
"""The highest allowed ratio to the better task queue."""
CALCULATED = "a calculated queue"
PEERS = {
    # The solo pool fetches nothing while it runs a task, so it needs no late acknowledgements.
    "Celery": (CELERY, ["BENCH_PREFETCH=1", "PYTHONWARNINGS=ignore"]),
    "Dramatiq": (f"{DRAMATIQ} --processes 1", ["dramatiq_queue_prefetch=1", "dramatiq_worker_timeout=10"]),
}
"""The command and the environment of one worker."""
WARM_UP = [Arrival(0.0, 0.2)] * 6


def draw_load(pattern: str, jobs: int, speeds: Sequence[float], seed: int, stretch: int = 1) -> list[Arrival]:
    """Draw the jobs of one round. The sample is scaled, so that every seed has the same total work."""
    rng = Random(seed)
    span_s = jobs * MEAN_SIZE_S / sum(speeds) / UTILIZATION if pattern == "steady" else 0.0
    sizes = [rng.lognormvariate(0.0, 1.0) for _ in range(jobs)]
    scale_s = MEAN_SIZE_S / fmean(sizes)
    times_s = sorted(rng.uniform(0.0, span_s) for _ in range(jobs))
    return [Arrival(at_s * stretch, size * scale_s * stretch) for at_s, size in zip(times_s, sizes, strict=True)]


def shared_queue_times(load: Sequence[Arrival], speeds: Sequence[float]) -> list[float]:
    """Calculate the jobs' times in one first-in, first-out queue. The worker that was free first takes the next job."""
    free_s = [0.0] * len(speeds)
    times_s: list[float] = []
    for at_s, size_s in load:
        worker = free_s.index(min(free_s))
        free_s[worker] = max(at_s, free_s[worker]) + size_s / speeds[worker]
        times_s.append(free_s[worker] - at_s)
    return times_s


def summarize(times_s: Sequence[float], failed: int = 0) -> Measures:
    """Return the measures of one load. A failed job counts as if it had taken until its deadline."""
    return {"p95": quantiles([*times_s, *[TIMEOUT_S] * failed], n=20, method="inclusive")[-1], "lost": failed}


async def run_load(client: Child, load: Sequence[Arrival]) -> dict[str, Any]:
    client.tell(load=load)
    report = await client.expect("load")
    if errors := report["errors"]:
        print(f"{len(errors)} of {len(load)} jobs failed. The first error was {errors[0]}", file=sys.stderr)
    return report


async def start_workers(stack: AsyncExitStack, ground: Ground, policy: str, speeds: Sequence[float]) -> list[Child]:
    """Start worker processes that wait for `join`."""
    start = partial(start_child, stack, "agentbus_farm:worker", packages=ground.release or ROOT)
    return await asyncio.gather(*(start(url=ground.url, policy=policy, speed=speed) for speed in speeds))


async def join(worker: Child) -> None:
    worker.tell()
    await worker.expect("joined")


async def start_agentbus(
    stack: AsyncExitStack, ground: Ground, policy: str, speeds: Sequence[float]
) -> tuple[Child, list[Child]]:
    """Start a farm, and return its client and its workers."""
    workers = await start_workers(stack, ground, policy, speeds)
    await asyncio.gather(*map(join, workers))
    client = await start_child(
        stack, "agentbus_farm:client", packages=ground.release or ROOT, url=ground.url, policy=policy
    )
    await run_load(client, WARM_UP)
    return client, workers


async def start_peer(stack: AsyncExitStack, name: str, python: str, url: str, speeds: Sequence[float]) -> Child:
    """Start a task queue, and return its client when all workers take tasks."""
    os.environ["BENCH_REDIS_URL"] = url
    command, environment = PEERS[name]
    for speed in speeds:
        worker = program("env", *environment, f"BENCH_SPEED={speed}", python, "-m", *command.split())
        await stack.enter_async_context(worker)
    client = await start_child(stack, f"{name.lower()}_side:farm_client", python)
    async with asyncio.timeout(TIMEOUT_S):
        while True:
            if (await run_load(client, WARM_UP))["workers"] == len(speeds):
                return client


def figure(farm: str, pattern: str) -> Figure:
    p95 = partial(Comparison, measure="p95", unit="s, p95", better="less")
    against_peers = [
        p95(
            title=f"{policy} / the better queue",
            ours=policy,
            best_of=tuple(PEERS),
            bar=BARS.get((farm, pattern, policy)),
        )
        for policy in POLICIES
    ]
    against_calculated = [
        p95(title=f"{name} / {CALCULATED}", ours=name, theirs=CALCULATED) for name in ("cooperative", *PEERS)
    ]
    return Figure(
        name=f"{farm}, {pattern}",
        title=f"A farm of {farm} workers, {pattern}",
        method="All systems run the same jobs at the same time.",
        sides=(),
        comparisons=(*against_peers, *against_calculated),
    )


async def measure(
    clients: Mapping[str, Child], farm: str, pattern: str, jobs: int, seeds: int, stretch: int
) -> Outcome:
    outcome = Outcome(figure(farm, pattern), runs={name: [] for name in (*clients, CALCULATED)})
    for seed in range(seeds):
        load = draw_load(pattern, jobs, SPEEDS[farm], seed, stretch)
        reports = await asyncio.gather(*(run_load(client, load) for client in clients.values()))
        for name, report in zip(clients, reports, strict=True):
            outcome.runs[name].append(summarize(report["times_s"], len(report["errors"])))
        outcome.runs[CALCULATED].append(summarize(shared_queue_times(load, SPEEDS[farm])))
        results = ", ".join(f"{name} {runs[-1]['p95']:.2f} s" for name, runs in outcome.runs.items())
        print(f"{outcome.figure.name}, seed {seed}: {results}", flush=True)
    outcome.rows = [judge(comparison, outcome) for comparison in outcome.figure.comparisons]
    return outcome


async def compare(ground: Ground, redis_url: str, farm: str, seeds: int, stretch: int) -> list[Outcome]:
    """Measure both arrival patterns on one of the farms in `SPEEDS`."""
    clients: dict[str, Child] = {}
    async with AsyncExitStack() as stack:
        for policy in POLICIES:
            clients[policy], _ = await start_agentbus(stack, ground, policy, SPEEDS[farm])
        for database, name in enumerate(PEERS):
            clients[name] = await start_peer(stack, name, ground.peers(name), f"{redis_url}/{database}", SPEEDS[farm])
        return [
            await measure(clients, farm, pattern, ground.count(jobs, 10), seeds, stretch)
            for pattern, jobs in JOBS.items()
        ]
