"""The measurement loops that the clients of all systems share."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Any, NamedTuple

from ..child import Channel

LIFETIME_S = 3600.0
TIMEOUT_S = 300
"""The timeout for one result. The first wait includes the start of the workers."""


class Arrival(NamedTuple):
    """A job that is submitted `at_s` after the start of its load, and takes `size_s` on a worker of speed 1."""

    at_s: float
    size_s: float


async def concurrently(job: Callable[[int], Awaitable[int]], numbers: range) -> list[int]:
    """Run a wave with an asyncio client. A single job is awaited directly, as a program would do."""
    return [await job(numbers[0])] if len(numbers) == 1 else await asyncio.gather(*map(job, numbers))


async def serve_rounds(
    channel: Channel, wave: Callable[[range], Awaitable[list[int]]], added: int = 1
) -> dict[str, Any]:
    """Measure the rounds that the parent asks for. `wave` submits a job for each number, and returns all results."""
    await wave(range(1))
    channel.ready()
    while order := await channel.told(timeout_s=LIFETIME_S):
        done, start_s = 0, time.perf_counter()
        while (elapsed_s := time.perf_counter() - start_s) < order["seconds"]:
            numbers = range(done, done + order["width"])
            if (results := await wave(numbers)) != [number + added for number in numbers]:
                raise RuntimeError(f"the jobs {numbers} returned the wrong results {results}")
            done += len(numbers)
        channel.tell("round", rate=done / elapsed_s, count=done)
    return {}


async def serve_callers(channel: Channel, call: Callable[[int], Awaitable[int]], added: int) -> dict[str, Any]:
    """Like `serve_rounds`, but each of the concurrent callers makes its next call as soon as it has a result."""

    async def caller(until_s: float) -> int:
        done = 0
        while time.perf_counter() < until_s:
            if (result := await call(done)) != done + added:
                raise RuntimeError(f"the call with {done} returned the wrong result {result}")
            done += 1
        return done

    await call(0)
    channel.ready()
    while order := await channel.told(timeout_s=LIFETIME_S):
        start_s = time.perf_counter()
        done = sum(await asyncio.gather(*(caller(start_s + order["seconds"]) for _ in range(order["width"]))))
        channel.tell("round", rate=done / (time.perf_counter() - start_s), count=done)
    return {}


async def when_due(load: Sequence[Arrival]) -> AsyncIterator[tuple[float, float]]:
    """Yield the due time and the size of each job. Jobs are timed from then, so a slow client hides no delay."""
    start_s = time.monotonic()
    for at_s, size_s in load:
        due_s = start_s + at_s
        if (early_s := due_s - time.monotonic()) > 0:
            await asyncio.sleep(early_s)
        yield due_s, size_s


def sleep_for(size_s: float) -> tuple[float, int]:
    """Do a farm's job in a task queue's worker, and return the time at which it ended and the process id."""
    time.sleep(size_s / float(os.environ["BENCH_SPEED"]))
    return time.monotonic(), os.getpid()


async def serve_loads(channel: Channel, submit: Callable[[float], Callable[[], Any]]) -> dict[str, Any]:
    """Run the parent's loads on a task queue. `submit` returns a function that waits for the result of `sleep_for`."""
    channel.ready()
    while order := await channel.told(timeout_s=LIFETIME_S):
        tasks = [(due_s, submit(size_s)) async for due_s, size_s in when_due(order["load"])]
        results = [(due_s, *result()) for due_s, result in tasks]
        times_s = [ended_s - due_s for due_s, ended_s, _ in results]
        channel.tell("load", times_s=times_s, errors=[], workers=len({worker for _, _, worker in results}))
    return {}
