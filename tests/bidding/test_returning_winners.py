"""A winner that has only lost its connection continues its job, and does not count as a dead worker."""

import asyncio

import pytest

from agentbus import AllFailed, lowest_bid
from agentbus.membership import Membership, local

from .farm import Chore, on_a_farm


async def wait_for_start(farm, count):
    """Return the worker of the job's start with this number, one second after that start."""
    async with asyncio.timeout(30):
        while len(farm.runs) < count:  # noqa: ASYNC110 - the time is virtual
            await asyncio.sleep(0.1)
    await asyncio.sleep(1)
    return farm.runs[count - 1][0]


async def disconnect_until_replaced(farm, count):
    winner = await wait_for_start(farm, count)
    farm.sim.disconnect(winner)
    await wait_for_start(farm, count + 1)
    farm.sim.reconnect(winner)


async def read_stream(farm):
    async with farm.buyer.stream(Chore(number=7, size=1), Chore, award=lowest_bid(), deadline_s=600) as chunks:
        return [chunk.number async for chunk in chunks]


@on_a_farm
async def test_three_disconnections_do_not_fail_a_job(farm):
    for name in "abcde":
        await farm.add(name)
    job = farm.offer(size=60)
    for count in (1, 2, 3):
        await disconnect_until_replaced(farm, count)
    assert (await job).winners[0].agent == farm.runs[0][0]
    assert farm.buyer.statistics().open_calls == 0


@pytest.mark.parametrize("size", [2, 20])
@on_a_farm
async def test_result_of_a_returning_winner_is_used_and_its_replacement_is_cancelled(farm, size):
    finished = []

    async def work(job, node):
        await asyncio.sleep(size if node == "a" else 60)
        finished.append(node)

    farm.work = work
    await farm.add("a")
    await farm.add("b", 2)
    job = farm.offer()
    await disconnect_until_replaced(farm, 1)
    deal = await job
    await asyncio.sleep(70)
    assert (deal.winners[0].agent, finished) == ("a", ["a"])


@on_a_farm
async def test_returning_winner_is_cancelled_if_its_replacement_is_faster(farm):
    finished = []

    async def work(job, node):
        await asyncio.sleep(60 if node == "a" else 10)
        finished.append(node)

    farm.work = work
    await farm.add("a")
    await farm.add("b", 2)
    job = farm.offer()
    await disconnect_until_replaced(farm, 1)
    await job
    await asyncio.sleep(70)
    assert finished == ["b"]


@pytest.mark.parametrize("end", ["result", "cancellation", "three deaths"])
@on_a_farm
async def test_winner_that_returns_after_the_end_of_its_job_is_cancelled(farm, end):
    finished = []

    async def work(job, node):
        await asyncio.sleep(60 if node == "a" else 5)
        finished.append(node)

    farm.work = work
    for cost, name in enumerate("abc", 1):
        await farm.add(name, cost)
    job = farm.offer(deadline_s=80)
    farm.sim.disconnect(await wait_for_start(farm, 1))
    replacement = await wait_for_start(farm, 2)
    if end == "cancellation":
        job.cancel()
    elif end == "three deaths":
        farm.sim.crash(replacement)
        farm.sim.crash(await wait_for_start(farm, 3))
    await asyncio.gather(job, return_exceptions=True)
    await asyncio.sleep(2)
    farm.sim.reconnect("a")
    await asyncio.sleep(70)
    assert finished == (["b"] if end == "result" else [])


@on_a_farm
async def test_winner_that_returns_and_then_crashes_counts_as_dead(farm):
    for name in "abcde":
        await farm.add(name)
    job = farm.offer(size=100)
    for count in (1, 2):
        await disconnect_until_replaced(farm, count)
    await asyncio.sleep(5)
    for name, _ in farm.runs:
        farm.sim.crash(name)
    with pytest.raises(AllFailed, match="3 workers have died"):
        await job


@on_a_farm
async def test_three_disconnections_do_not_fail_a_streaming_job(farm):
    finished = []

    async def work(job, node):
        await asyncio.sleep(60)
        finished.append(node)

    farm.work = work
    for name in "abcde":
        await farm.add(name, streams=True)
    job = asyncio.create_task(read_stream(farm))
    for count in (1, 2, 3):
        await disconnect_until_replaced(farm, count)
    assert await job == [7]
    assert finished == [farm.runs[3][0]]


@pytest.mark.slow
@pytest.mark.parametrize("streams", [False, True])
@on_a_farm
async def test_winner_that_membership_has_declared_dead_can_still_finish_the_job(farm, streams):
    farm.buyer = await farm.sim.node("buyer", agents=[Membership(local())])
    for name in "abcde":
        await farm.add(name, takes_s=100, streams=streams, others={"membership": Membership(local())})
    await asyncio.sleep(10)
    job = asyncio.create_task(read_stream(farm)) if streams else farm.offer()
    for count in (1, 2, 3):
        winner = await wait_for_start(farm, count)
        farm.sim.freeze(winner)
        await wait_for_start(farm, count + 1)
        farm.sim.thaw(winner)
    await job
    assert farm.sim.now() < 112
