"""A thread of `ctx.work` outlives its cancelled job, and keeps its worker's only slot."""

import asyncio
from math import inf

import pytest

from agentbus import Agent, Message, cooperative
from agentbus.awards import lowest_bid
from agentbus.errors import DeadlineExceeded

from .farm import Chore, on_a_farm


class Errand(Message, package="farm"):
    worker: str


async def add_workers(farm, costs, *, process=False, streams=False, concurrency=1):
    """Start the workers w0, w1 and so on. Only their chores use `ctx.work`."""

    async def compute(self, job, ctx):
        farm.runs.append((ctx.me, job.number))
        await ctx.work(int, takes_s=job.size, process=process)
        return job

    async def compute_in_chunks(self, job, ctx):
        yield await compute(self, job, ctx)

    compute.__name__ = compute_in_chunks.__name__ = "chore"

    class Computer(Agent):
        def __init__(self, price):
            self.price = price

        chore = cooperative(Chore, Chore, concurrency=concurrency)(compute_in_chunks if streams else compute)

        @chore.cost
        def chore_cost(self, job):
            return self.price

        @cooperative(Errand, Errand)
        async def errand(self, job, ctx):
            return Errand(worker=ctx.me)

        @errand.cost
        def errand_cost(self, job):
            return self.price

    farm.buyer = await farm.sim.node("buyer")
    for number, cost in enumerate(costs):
        await farm.sim.node(f"w{number}", agents={f"w{number}": Computer(cost)})


async def abandon_thread(farm, number=-1, size=40):
    with pytest.raises(DeadlineExceeded):
        await farm.offer(number, size, deadline_s=5)


@pytest.mark.slow
@pytest.mark.parametrize("concurrency", [1, 4])
@pytest.mark.parametrize("costs", [(1, 1), (1, 9), (1, 1, 1), (1, 2, 9)])
@on_a_farm
async def test_jobs_go_to_the_only_worker_with_a_slot(farm, costs, concurrency):
    await add_workers(farm, costs, concurrency=concurrency)
    for number in range(1, len(costs)):
        await abandon_thread(farm, -number)
        await farm.sim.sleep(0.1)
    for number in range(10, 14):
        await farm.offer(number, 0.2, deadline_s=5)
    await farm.batch(10, size=0.2, deadline_s=5)
    assert max(farm.shares().values()) == 14


@on_a_farm
async def test_streaming_job_avoids_a_blocked_worker(farm):
    async def read(number, size):
        async with farm.buyer.stream(Chore(number=number, size=size), Chore, award=lowest_bid()) as chunks:
            return [chunk async for chunk in chunks]

    await add_workers(farm, (1, 9), streams=True)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(read(0, 40), 1)
    await read(1, 0.2)
    assert farm.runs == [("w0", 0), ("w1", 1)]


@pytest.mark.slow
@pytest.mark.parametrize(("process", "winner"), [(False, "w1"), (True, "w0")])
@on_a_farm
async def test_job_behind_a_cancelled_job_moves_if_the_function_continues(farm, process, winner):
    await add_workers(farm, (1, 9), process=process)
    first = farm.offer(0, 40)
    await farm.sim.sleep(1)
    second = farm.offer(1)
    await farm.sim.sleep(1)
    first.cancel()
    assert (await second).winners[0].agent == winner


@on_a_farm
async def test_worker_helps_again_after_its_thread_has_ended(farm):
    await add_workers(farm, (1, 1))
    await abandon_thread(farm, size=10)
    await farm.batch(20)
    assert min(farm.shares().values()) >= 8


@on_a_farm
async def test_job_waits_for_the_slot_of_its_only_bidder(farm):
    await add_workers(farm, (1,))
    await abandon_thread(farm)
    await farm.offer()
    assert farm.shares() == {"w0": 2}


@on_a_farm
async def test_blocked_worker_still_wins_jobs_that_need_no_slot(farm):
    await add_workers(farm, (1, 9))
    await abandon_thread(farm)
    assert (await farm.buyer.delegate(Errand(), Errand, patience_s=inf)).worker == "w0"


@pytest.mark.parametrize("deadline_s", [0.3, 5])
@on_a_farm
async def test_job_that_finds_no_slot_is_not_started_again_at_its_deadline(farm, deadline_s):
    await add_workers(farm, (1, 9), concurrency=2)
    first = farm.offer(0, 10)
    await farm.sim.sleep(1)
    with pytest.raises(DeadlineExceeded, match="work_limit"):
        await farm.offer(1, deadline_s=deadline_s)
    await first
    assert farm.shares() == {"w0": 2}
