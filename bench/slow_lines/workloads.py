"""The workloads. Each runs on a new fleet, and returns its figures with their targets."""

from __future__ import annotations

import asyncio
import math
import os
import time
from collections.abc import Callable, Sequence
from contextlib import aclosing, suppress

import numpy as np

from agentbus import Node
from agentbus.errors import AgentBusError
from agentbus.learning import Federation
from harness.shaped_line import Direction
from harness.waiting import poll_until

from ..machines.figures import Figure
from .agents import EVENTS, READERS, Clinic, Count, Photo, Progress
from .fleet import Fleet

REQUEST_INTERVAL_S = 0.2
PUBLISH_WIDTH = 50


def time_limit_s(minimum_s: float) -> float:
    """Return when to abandon a workload for which the line needs `minimum_s`."""
    return 2 * minimum_s + 15


async def catch_up(fleet: Fleet, *, kinds: Sequence[str], total_bytes: int, event_bytes: int) -> list[Figure]:
    """Store a backlog, start its readers behind the line, and send small requests to their node meanwhile."""
    count = max(1, total_bytes // event_bytes // len(kinds))
    for kind in kinds:
        await _store_backlog(fleet.office, kind, count, event_bytes)
    expected = count * len(kinds)
    down = fleet.line.down
    bytes_before = down.bytes
    progress = {kind: Progress() for kind in kinds}

    def handled() -> int:
        return sum(len(each.handled) for each in progress.values())

    async def read() -> float:
        with suppress(TimeoutError):
            await poll_until(lambda: handled() == expected, time_limit_s(total_bytes / down.bytes_per_s))
        return time.monotonic()

    added_s = time.monotonic()
    async with asyncio.TaskGroup() as group:
        for kind in kinds:
            group.create_task(fleet.edge.add(READERS[kind](progress[kind])))
        reading = group.create_task(read())
        requests = await _small_requests(fleet.office, reading.done)
    started_s = min((start_s for each in progress.values() for start_s in each.starts_s), default=added_s)
    took_s = reading.result() - started_s
    return [
        Figure("events handled", handled(), at_least=expected),
        Figure("time until the first reader had started, s", started_s - added_s),
        Figure("time from then to the last event, s", took_s),
        Figure("payload, % of the line's rate", 100 * handled() * event_bytes / took_s / down.bytes_per_s, at_least=70),
        Figure("downloaded bytes, % of the payload", 100 * (down.bytes - bytes_before) / (expected * event_bytes)),
        Figure("restarts of the readers", sum(len(each.starts_s[1:]) for each in progress.values()), at_most=0),
        *requests,
    ]


async def _store_backlog(node: Node, kind: str, count: int, event_bytes: int) -> None:
    for first in range(0, count, PUBLISH_WIDTH):
        numbers = range(first, min(count, first + PUBLISH_WIDTH))
        events = [EVENTS[kind](number=number, body=os.urandom(event_bytes)) for number in numbers]
        await asyncio.gather(*(node.publish(event, durable=True) for event in events))


async def _small_requests(node: Node, done: Callable[[], bool]) -> list[Figure]:
    """Send requests at a fixed rate, without waiting for replies, so that a stall counts for its whole duration."""
    durations_s: list[float] = []
    errors: list[AgentBusError] = []

    async def request() -> None:
        start_s = time.monotonic()
        try:
            await node.request(Count(), Count, to="till")
        except AgentBusError as error:
            errors.append(error)
        durations_s.append(time.monotonic() - start_s)

    async with asyncio.TaskGroup() as group:
        while not done():
            group.create_task(request())
            await asyncio.sleep(REQUEST_INTERVAL_S)
    p99_s = sorted(durations_s)[math.ceil(0.99 * len(durations_s)) - 1]
    return [
        Figure("small requests", len(durations_s)),
        Figure("small requests that failed", len(errors), at_most=0),
        Figure("p99 of the small requests, ms", 1000 * p99_s, at_most=2000),
    ]


async def photos(fleet: Fleet, *, count: int, photo_bytes: int) -> list[Figure]:
    """Publish durable events from behind the line, all at once."""
    up = fleet.line.up
    bytes_before = up.bytes
    start_s = time.monotonic()
    calls = [fleet.edge.publish(Photo(jpeg=os.urandom(photo_bytes)), durable=True) for _ in range(count)]
    results = await asyncio.gather(*calls, return_exceptions=True)
    took_s = time.monotonic() - start_s
    await _until_quiet(up)
    return [
        Figure("photos stored", sum(not isinstance(each, BaseException) for each in results), at_least=count),
        Figure("time, s", took_s),
        Figure("uploaded bytes, % of the photos", 100 * (up.bytes - bytes_before) / (count * photo_bytes), at_most=120),
    ]


async def _until_quiet(direction: Direction) -> None:
    """Wait up to a minute for a second in which the line is mostly idle. Repeated writes may still be queued."""
    for _ in range(60):
        before = direction.bytes
        await asyncio.sleep(1)
        if direction.bytes - before < direction.bytes_per_s / 4:
            return


async def federated_round(fleet: Fleet, *, model_bytes: int) -> list[Figure]:
    """Run one round with a learner on each side of the line."""
    await fleet.office.add(Clinic(), name="hospital")
    await fleet.edge.add(Clinic(), name="clinic")
    federation = Federation(fleet.office, [np.random.default_rng(1).random(model_bytes // 8)])
    minimum_s = model_bytes / fleet.line.down.bytes_per_s + model_bytes / fleet.line.up.bytes_per_s
    start_s = time.monotonic()
    async with asyncio.timeout(time_limit_s(minimum_s)), aclosing(federation.rounds(1)) as rounds:
        result = await anext(rounds)
        took_s = time.monotonic() - start_s
    return [
        Figure("learners that counted", len(result.counted), at_least=2),
        Figure("time, s", took_s),
        Figure("time, % of one download and one upload of the model", 100 * took_s / minimum_s, at_most=150),
    ]
