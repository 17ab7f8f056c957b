"""agentbus with its default settings. All bidders have the same cost, and each runs one job at a time."""

from __future__ import annotations

import time
from functools import partial
from statistics import median
from typing import Any

from agentbus import Agent, Context, Message, Node, cooperative

from ..child import Channel
from .client import LIFETIME_S, concurrently, serve_rounds


class Increment(Message, package="bench.task_queues"):
    number: int


class Incremented(Message, package="bench.task_queues"):
    number: int


class Incrementer(Agent):
    @cooperative(Increment, Incremented)
    async def increment(self, job: Increment, ctx: Context) -> Incremented:
        return Incremented(number=job.number + 1)

    @increment.cost
    def cost(self, job: Increment) -> float:
        return 1.0


async def worker(channel: Channel, *, url: str, names: list[str]) -> dict[str, Any]:
    async with Node(url, agents={name: Incrementer() for name in names}):
        channel.ready()
        await channel.told(timeout_s=LIFETIME_S)
    return {}


async def client(channel: Channel, *, url: str) -> dict[str, Any]:
    async with Node(url) as node:

        async def job(number: int) -> int:
            return (await node.delegate(Increment(number=number), Incremented)).number

        return await serve_rounds(channel, partial(concurrently, job))


async def cpu_time(channel: Channel, *, url: str, bidders: int, rounds: int) -> dict[str, Any]:
    """Measure the CPU time of one job, with the buyer's node and the bidders' node in this process."""
    realm, jobs = f"growth-{bidders}", 8 + 800 // bidders
    agents = {f"bidder-{number}": Incrementer() for number in range(bidders)}
    times_s: list[float] = []
    async with Node(url, realm=realm, agents=agents), Node(url, realm=realm) as buyer:
        await buyer.delegate(Increment(number=0), Incremented)
        channel.ready()
        for _ in range(rounds):
            start_s = time.process_time()
            for number in range(jobs):
                await buyer.delegate(Increment(number=number), Incremented)
            times_s.append((time.process_time() - start_s) / jobs)
    return {"job_s": median(times_s)}
