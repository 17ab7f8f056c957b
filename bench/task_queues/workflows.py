"""The latency of starting and signalling a workflow, compared with DBOS, and the cost of waiting turns.

Each system has a syncing server, one host process and one client process. In each round, the client submits workflows
one at a time, with pauses that are no multiple of a polling interval. It then signals as many workflows that have
waited for several seconds, so the turns of agentbus are parked. DBOS polls its queue once a second by default, and ten
times a second with "fast polling".
"""

from __future__ import annotations

import asyncio
import time
from contextlib import AsyncExitStack
from functools import partial
from statistics import median

import psutil

from .._harness.frame import Comparison, Figure, Ground, Measures, Outcome, Side, measure
from .workflow_client import Work
from .workflow_fleet import Fleet, agentbus, dbos

PAUSE_S = 0.13
PARKING_S = 3.0
"""The time for which workflows wait before they are signalled."""
IDLE_S = 30.0
"""The time over which the CPU use of waiting turns is measured."""
FAST = "DBOS, fast polling"


async def time_round(fleet: Fleet, ground: Ground) -> Measures:
    count = ground.count(25, 3)
    waiting = len(fleet.starts("waiting"))
    call, review = Work(ground.fresh("call")), Work(ground.fresh("review"), method="review")
    _, durations_s = await fleet.submit(call, count, PAUSE_S)
    start_ms = await fleet.median_wait_ms(call.label, count)
    ids, _ = await fleet.submit(review, count)
    await fleet.wait_for("waiting", waiting + count)
    await asyncio.sleep(PARKING_S)
    await fleet.signal(ids, PAUSE_S)
    signal_ms = await fleet.median_wait_ms(review.label, count)
    return {"submit_ms": 1000 * median(durations_s), "start_ms": start_ms, "signal_ms": signal_ms}


async def measure_waiting(ground: Ground) -> Measures:
    """Measure the CPU use of the host and the server, and the growth of the host's memory."""
    count = ground.count(10_000, 20)
    others = set(psutil.Process().children(recursive=True))
    async with agentbus(ground) as fleet:
        host = psutil.Process(fleet.hosts[0].pid)
        processes = set(psutil.Process().children(recursive=True)) - others
        before = host.memory_info().rss
        ids, _ = await fleet.submit(Work("decided", method="review"), count)
        await fleet.wait_for("waiting", count)
        await asyncio.sleep(PARKING_S)
        used_s, start_s = _cpu_s(processes), time.monotonic()
        await asyncio.sleep(1.0 if ground.quick else IDLE_S)
        share = (_cpu_s(processes) - used_s) / (time.monotonic() - start_s)
        grown = host.memory_info().rss - before
        await fleet.signal(ids[:20], PAUSE_S)
        return {"cpu": 100 * share, "memory": grown / 1e6, "signal_ms": await fleet.median_wait_ms("decided", 20)}


def _cpu_s(processes: set[psutil.Process]) -> float:
    return sum(times.user + times.system for times in (process.cpu_times() for process in processes))


async def compare(ground: Ground, rounds: int) -> list[Outcome]:
    ratio = partial(Comparison, unit="ms", ours="agentbus", theirs="DBOS", better="less")
    async with AsyncExitStack() as stack:
        systems = {"agentbus": agentbus(ground), "DBOS": dbos(ground), FAST: dbos(ground, poll_s=0.1)}
        fleets = {name: await stack.enter_async_context(system) for name, system in systems.items()}
        latency = Figure(
            name="latency",
            title="Starting and signalling a workflow",
            method="Each round reports the median of its workflows.",
            sides=tuple(Side(name, partial(time_round, fleet)) for name, fleet in fleets.items()),
            comparisons=(
                ratio(title="submit returns", measure="submit_ms", bar=0.5),
                ratio(title="the handler starts", measure="start_ms", bar=0.1),
                ratio(title="the handler starts, against fast polling", measure="start_ms", theirs=FAST, bar=0.5),
                ratio(title="a waiting workflow continues", measure="signal_ms", bar=1.5, hoped=0.5),
            ),
        )
        outcome = await measure(latency, ground, rounds)
    cost = partial(Comparison, ours="agentbus", better="less")
    waiting = Figure(
        name="waiting",
        title="10,000 turns that wait for signals",
        method="The CPU use includes the server. The memory is the growth of the host's process.",
        sides=(Side("agentbus", measure_waiting),),
        comparisons=(
            cost(title="CPU use", measure="cpu", unit="% of a core", bar=3),
            cost(title="memory", measure="memory", unit="MB", bar=100),
            cost(title="one of them continues", measure="signal_ms", unit="ms"),
        ),
    )
    return [outcome, await measure(waiting, ground, 1)]
