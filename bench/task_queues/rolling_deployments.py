"""Counts the jobs that fail or start twice in 20 rolling deployments, which are divided among the three policies.

A deployment replaces three equal worker processes, one after the other. Each new worker joins before an old worker
stops gracefully. A batch of 60 jobs is submitted first, and 40 more jobs arrive during the next two seconds. The new
processes have already imported their code, so that the deployment happens while jobs wait.

A job takes 0.1 to 0.2 s, and `drain_s` is scaled down to 1 s, so that a stopping worker cannot finish its backlog.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from random import Random

from .._harness.frame import Comparison, Figure, Ground, Outcome, judge
from .._harness.processes import Child
from .agentbus_farm import POLICIES
from .client import Arrival
from .farm import join, run_load, start_agentbus, start_workers

DEPLOYMENTS = 20
SPEEDS = (1.0, 1.0, 1.0)
PAUSE_S = 0.4
"""The longest pause before a worker is replaced."""


async def stop(worker: Child) -> list[int]:
    """Stop a worker gracefully, and return the numbers of the jobs that it has started."""
    worker.tell()
    started = (await worker.expect("done"))["started"]
    await worker.ended()
    return started


async def deploy(ground: Ground, policy: str, seeds: Sequence[int]) -> Counter[str]:
    """Run one deployment for each seed, with the same buyer, and return the totals."""
    totals: Counter[str] = Counter()
    starts: Counter[int] = Counter()
    async with AsyncExitStack() as stack:
        client, workers = await start_agentbus(stack, ground, policy, SPEEDS)
        for rng in map(Random, seeds):
            successors = await start_workers(stack, ground, policy, SPEEDS)
            times_s = [0.0] * 60 + sorted(rng.uniform(0.0, 2.0) for _ in range(40))
            load = [Arrival(at_s, rng.uniform(0.1, 0.2)) for at_s in times_s]
            async with asyncio.TaskGroup() as group:
                running = group.create_task(run_load(client, load))
                for old, new in zip(workers, successors, strict=True):
                    await asyncio.sleep(rng.uniform(0.0, PAUSE_S))
                    await join(new)
                    totals["stops under load"] += not running.done()
                    starts.update(await stop(old))
            report = running.result()
            totals.update(finished=len(report["times_s"]), failed=len(report["errors"]))
            workers = successors
        for worker in workers:
            starts.update(await stop(worker))
    totals["repeated"] = sum(count > 1 for count in starts.values())
    return totals


async def measure(ground: Ground) -> Outcome:
    seeds = range(ground.count(DEPLOYMENTS, 1))
    totals: Counter[str] = Counter()
    for first, policy in zip(seeds, POLICIES, strict=False):
        totals.update(await deploy(ground, policy, seeds[first :: len(POLICIES)]))
    count = partial(Comparison, unit="jobs", ours="agentbus", better="less")
    figure = Figure(
        name=f"deployments: {len(seeds)}",
        title="Jobs during rolling deployments",
        method="All workers are replaced while jobs wait.",
        sides=(),
        comparisons=(
            count(title="failed", measure="failed", bar=0),
            count(title="started more than once", measure="repeated", bar=0),
            count(title="finished", measure="finished"),
            count(title="stopped while jobs were open", measure="stops under load", unit="workers"),
        ),
    )
    outcome = Outcome(figure, runs={"agentbus": [totals]})
    outcome.rows = [judge(comparison, outcome) for comparison in figure.comparisons]
    return outcome
