"""The workers and the buyer of an agentbus farm. A handler sleeps, and its cost is the duration of the sleep."""

from __future__ import annotations

import asyncio
import itertools
import math
import time
from functools import partial
from typing import Any

from agentbus import Agent, Context, Message, Node, competitive, cooperative, hybrid

from ..child import Channel
from .client import LIFETIME_S, TIMEOUT_S, when_due

POLICIES = {"cooperative": cooperative, "competitive": competitive, "hybrid": partial(hybrid, weight=0.5)}
DRAIN_S = 1.0
"""Enough for the running job of a rolling deployment, but too short for the waiting jobs."""


class Work(Message, package="bench.task_queues"):
    number: int
    size_s: float


class Worked(Message, package="bench.task_queues"):
    number: int


async def worker(channel: Channel, *, url: str, policy: str, speed: float) -> dict[str, Any]:
    """Join the farm at the parent's first message, and stop gracefully at the second. Return the started jobs."""
    started: list[int] = []

    class Sleeper(Agent):
        @POLICIES[policy](Work, Worked)
        async def work(self, job: Work, ctx: Context) -> Worked:
            started.append(job.number)
            await asyncio.sleep(job.size_s / speed)
            return Worked(number=job.number)

        @work.cost
        def duration_s(self, job: Work) -> float:
            return job.size_s / speed

    node = Node(url, realm=policy, agents=[Sleeper()], drain_s=DRAIN_S)
    channel.ready()
    await channel.told(timeout_s=LIFETIME_S)
    async with node:
        channel.tell("joined")
        await channel.told(timeout_s=LIFETIME_S)
    return {"started": started}


async def timed(node: Node, job: Work, due_s: float) -> float:
    result = await node.delegate(job, Worked, deadline_s=TIMEOUT_S, patience_s=math.inf)
    if result.number != job.number:
        raise RuntimeError(f"job {job.number} returned the result of job {result.number}")
    return time.monotonic() - due_s


async def client(channel: Channel, *, url: str, policy: str) -> dict[str, Any]:
    """Run the parent's loads. Report the times of the successful jobs, and the errors of the other jobs."""
    numbers = itertools.count()
    async with Node(url, realm=policy) as node:
        channel.ready()
        while order := await channel.told(timeout_s=LIFETIME_S):
            jobs = [
                asyncio.create_task(timed(node, Work(number=next(numbers), size_s=size_s), due_s))
                async for due_s, size_s in when_due(order["load"])
            ]
            results = await asyncio.gather(*jobs, return_exceptions=True)
            channel.tell(
                "load",
                times_s=[result for result in results if isinstance(result, float)],
                errors=[repr(result) for result in results if isinstance(result, BaseException)],
            )
    return {}
