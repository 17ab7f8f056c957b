"""The messages and the waiting time of a job, as the number of bidders grows."""

from __future__ import annotations

import asyncio
from pathlib import Path
from statistics import mean
from typing import Any

from agentbus import Agent, Context, Message, Node, cooperative
from agentbus.testing import Simulation

from .._harness.frame import Ground, Measures
from .._harness.processes import child
from ..child import Channel
from .sweep import Cost, Sweep

SAMPLE = 8
BUYERS = 4
LOAD = 0.7
DELAY_S = (0.0008, 0.0012)


class Task(Message, package="growth"):
    work_s: float


class Worker(Agent):
    @cooperative(Task, Task)
    async def work(self, task: Task, ctx: Context) -> Task:
        await asyncio.sleep(task.work_s)
        return task

    @work.cost
    def cost(self, task: Task) -> float:
        return 1.0


async def offer_jobs(sim: Simulation, bidders: int, seconds: float, work_s: float) -> Measures:
    """Offer jobs at random times, starting with buyers that know no bidder."""
    rate = LOAD * bidders / work_s
    count = round(rate * seconds)

    async def timed(buyer: Node) -> float:
        began_s = sim.now()
        await buyer.delegate(Task(work_s=work_s), Task, deadline_s=60.0, sample=SAMPLE)
        return sim.now() - began_s

    for number in range(bidders):
        await sim.node(f"worker-{number}", agents=[Worker()])
    buyers = [await sim.node(f"buyer-{number}") for number in range(BUYERS)]
    sim.link(delay_s=DELAY_S)
    deliveries = 0

    def count_delivery(event: Any) -> None:
        nonlocal deliveries
        deliveries += event.kind == "deliver"

    sim.log.listeners.append(count_delivery)
    jobs: list[asyncio.Task[float]] = []
    async with asyncio.TaskGroup() as tasks:
        for number in range(count):
            jobs.append(tasks.create_task(timed(buyers[number % BUYERS])))
            await sim.sleep(sim.rng.expovariate(rate))
    return {"messages": deliveries / count, "time": mean(job.result() for job in jobs) / work_s}


async def simulate(channel: Channel, *, bidders: int, seconds: float, work_s: float) -> Measures:
    """Run in a child process. The simulation has its own event loop, and therefore needs its own thread."""
    return await asyncio.to_thread(Simulation(1).run, lambda sim: offer_jobs(sim, bidders, seconds, work_s))


def sweep(name: str, *, work_s: float, seconds: int, sizes: tuple[int, ...], plotted: bool) -> Sweep:
    async def run(ground: Ground, size: int, packages: Path) -> Measures:
        options = {"bidders": size, "seconds": work_s if ground.quick else seconds, "work_s": work_s}
        async with child(f"{__name__}:simulate", options, deadline_s=900.0, packages=packages) as process:
            results = await process.expect("done")
        return {measure: results[measure] for measure in ("messages", "time")}

    return Sweep(
        name=name,
        title=f"Jobs with sample={SAMPLE}",
        method=(
            f"In the simulation, {BUYERS} buyers offer jobs of {work_s:g} s for {seconds} s, at {LOAD:.0%} of the "
            "capacity of equal workers. Every delivered frame counts, including discovery, heartbeats and moves."
        ),
        grows="bidders",
        sizes=sizes,
        run=run,
        costs=(
            Cost(measure="messages", unit="delivered messages per job", bar=40),
            Cost(measure="time", unit="mean time against the work", bar=1.4),
        ),
        plotted=plotted,
    )


SWEEPS = (
    sweep("jobs", work_s=4.0, seconds=60, sizes=(30, 100, 300), plotted=True),
    sweep("short-jobs", work_s=0.1, seconds=2, sizes=(30, 100), plotted=False),
)
