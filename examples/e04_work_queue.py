"""A work queue, in which each job goes to one of several workers.

``@on(Job, queue="workers")`` puts the subscribers into a queue group. The broker gives each message to one member, on
any node, so you add capacity by starting more workers. A burst of events normally travels as one batch to one member.
``spread=True`` sends each job separately, so that all members share the burst.
"""

from __future__ import annotations

import asyncio
import sys
from collections import Counter
from pathlib import Path

from agentbus import Agent, Context, Node, on

if not __package__:  # Run as a file, so make the `examples` package importable.
    sys.path[0] = str(Path(__file__).resolve().parents[1])

from examples.starting import start
from examples.work.v1.work_pb2 import Job, Result

JOBS = 60


class Worker(Agent):
    """Squares numbers, slowly."""

    @on(Job, queue="workers")
    async def work(self, job: Job, ctx: Context) -> None:
        """Do one job, and publish the result."""
        await asyncio.sleep(0.005)  # other agents run during the await
        await ctx.publish(Result(number=job.number, value=job.number**2, worker=ctx.me))


class Boss(Agent):
    """Collects the results."""

    def __init__(self) -> None:
        self.results: list[Result] = []
        self.done = asyncio.Event()

    @on(Result)
    async def note(self, result: Result, ctx: Context) -> None:
        """Record a result, and signal when all results have arrived."""
        self.results.append(result)
        if len(self.results) == JOBS:
            self.done.set()


async def main(url: str | None) -> None:
    """Run the boss on one node, and four workers on two other nodes."""
    boss = Boss()
    workers = [{f"worker-{n}": Worker() for n in pair} for pair in ((1, 2), (3, 4))]
    async with (
        Node(url, realm="e04", agents=workers[0]),
        Node(url, realm="e04", agents=workers[1]),
        Node(url, realm="e04", agents=[boss]) as node,
    ):
        for number in range(JOBS):
            await node.publish(Job(number=number), spread=True)
        async with asyncio.timeout(10.0):
            await boss.done.wait()
    for worker, count in sorted(Counter(result.worker for result in boss.results).items()):
        print(f"{worker} did {count} jobs")
    numbers = {result.number for result in boss.results}
    right = all(result.value == result.number**2 for result in boss.results)
    print(f"{len(boss.results)} results for {len(numbers)} jobs, all right: {right}")


if __name__ == "__main__":
    start(main)
