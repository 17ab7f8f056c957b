"""A job has one winner at a time. Only a job that was running when its worker lost contact may start again."""

import asyncio
from collections import Counter
from functools import partial

import pytest

from agentbus import Agent, AllFailed, lowest_bid, on, second_price

from .farm import Chore, on_a_farm
from .test_returning_winners import wait_for_start

KINDS = {"plain": {}, "streaming": {}, "sampled": {"sample": 2}, "priced": {"award": second_price(), "value": 1000}}


async def add_workers(farm, kind, names="abc", **options):
    for name in names:
        await farm.add(name, streams=kind == "streaming", weight=float(kind == "priced"), **options)


async def delegate(farm, kind, number, size=1.0):
    if kind != "streaming":
        return (await farm.offer(number, size, **KINDS[kind])).result.number
    async with farm.buyer.stream(Chore(number=number, size=size), Chore, award=lowest_bid(), deadline_s=600) as chunks:
        (chunk,) = [chunk async for chunk in chunks]
    return chunk.number


def repeated(farm):
    return {number for number, starts in Counter(number for _, number in farm.runs).items() if starts > 1}


def track_running_jobs(farm):
    """Return the numbers of the jobs that each worker is running."""
    running = set()

    async def work(job, node):
        running.add((node, job.number))
        try:
            await asyncio.sleep(job.size)
        finally:
            running.discard((node, job.number))

    farm.work = work
    return running


def interrupt(sim, fault, name):
    """Start a fault, and return the function that ends it."""
    if fault == "pause":
        sim.pause(name)
        return sim.resume
    sim.disconnect(name, silent=fault == "silent")
    return sim.reconnect


@pytest.mark.parametrize("kind", KINDS)
@on_a_farm
async def test_slow_winners_keep_their_jobs(farm, kind):
    await add_workers(farm, kind, concurrency=10)
    assert await asyncio.gather(*(delegate(farm, kind, number, size=400) for number in range(3))) == [0, 1, 2]
    assert repeated(farm) == set()


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("fault", "outage_s"), [("reset", 12), ("silent", 12), ("silent", 35), ("pause", 35)])
@on_a_farm
async def test_only_running_jobs_start_twice_after_four_interruptions(farm, fault, outage_s, kind):
    running, interrupted = track_running_jobs(farm), Counter()

    def is_busy(name):
        return any(node == name for node, _ in running)

    await add_workers(farm, kind)
    jobs = asyncio.gather(*(delegate(farm, kind, number, size=outage_s / 2.4) for number in range(30)))
    for name in "abca":
        await asyncio.sleep(4.3)
        await farm.sim.until(partial(is_busy, name), every_s=0.7)
        assert not jobs.done()
        interrupted.update(number for node, number in running if node == name)
        end_fault = interrupt(farm.sim, fault, name)
        await asyncio.sleep(outage_s)
        end_fault(name)
    assert await jobs == list(range(30))
    await asyncio.sleep(30)
    assert Counter(number for _, number in farm.runs) - Counter(range(30)) <= interrupted
    assert interrupted.total() == 4


@pytest.mark.parametrize("fault", ["reset", "silent", "pause"])
@on_a_farm
async def test_worker_starts_no_waiting_job_during_a_long_interruption(farm, fault):
    await add_workers(farm, "plain", "ab")
    jobs = farm.batch(30)
    await asyncio.sleep(3)
    before = [number for node, number in farm.runs if node == "a"]
    end_fault = interrupt(farm.sim, fault, "a")
    await asyncio.sleep(70)
    end_fault("a")
    await jobs
    await asyncio.sleep(30)
    assert [number for node, number in farm.runs if node == "a"] == before
    assert repeated(farm) <= set(before[-1:])
    await farm.sim.stop("b")
    assert (await farm.offer(30, deadline_s=3)).winners[0].agent == "a"


@on_a_farm
async def test_worker_starts_no_short_job_after_its_connection_was_reset(farm):
    await add_workers(farm, "plain", "ab")
    jobs = farm.batch(100, size=0.02)
    await asyncio.sleep(1.01)
    farm.sim.disconnect("a")
    await jobs
    assert len(repeated(farm)) == 1


@on_a_farm
async def test_paused_worker_does_not_start_an_award_that_is_outdated(farm):
    await farm.add("a")
    await farm.add("b", 2)
    job = farm.offer(size=60)
    await asyncio.sleep(0.3)  # The bids have arrived, and the first bid window is still open.
    farm.sim.pause("a")
    await asyncio.sleep(40)
    farm.sim.resume("a")
    await job
    assert farm.runs == [("b", 0)]


@on_a_farm
async def test_winner_that_blocks_its_event_loop_keeps_its_running_job(farm):
    await add_workers(farm, "plain", "ab")
    job = farm.offer(size=30)
    farm.sim.pause(winner := await wait_for_start(farm, 1))
    await asyncio.sleep(25)
    farm.sim.resume(winner)
    await job
    assert farm.runs == [(winner, 0)]


@on_a_farm
async def test_silent_buyer_does_not_block_the_jobs_of_another_buyer(farm):
    await farm.add("a")
    other = await farm.sim.node("other")
    jobs = farm.batch(10)
    await asyncio.sleep(2)
    farm.sim.pause("buyer")
    await other.delegate(Chore(number=10, size=1), Chore, deadline_s=6)
    farm.sim.resume("buyer")
    await jobs
    assert farm.shares() == {"a": 11}


@on_a_farm
async def test_stopping_worker_receives_the_confirmation_that_it_waits_for(farm):
    await farm.add("a")
    jobs = farm.batch(2)
    await asyncio.sleep(1)
    farm.sim.link(delay_s=(0.2, 0.2))
    await asyncio.sleep(0.6)
    await farm.sim.stop("a")
    await jobs
    assert farm.shares() == {"a": 2}


@pytest.mark.parametrize(("size", "delay_s"), [(0.002, 0.001), (0.05, 0.001), (0.3, 0.001), (0.3, 0.025)])
@on_a_farm
async def test_confirmations_hardly_slow_a_worker_down(farm, size, delay_s):
    await farm.add("a")
    await farm.offer(-1, size=size)
    farm.sim.link(delay_s=(delay_s, delay_s))
    count, began_s = min(300, round(12 / size)), farm.sim.now()
    await farm.batch(count, size=size)
    working_s = farm.sim.now() - began_s - 4 * delay_s  # without the call, the bid, the award and the result
    assert count * size / working_s > 0.98


@pytest.mark.parametrize("kind", ["plain", "streaming"])
@pytest.mark.parametrize("size", [30, 200], ids=["ends while disconnected", "still runs"])
@on_a_farm
async def test_three_simultaneous_disconnections_do_not_fail_a_job(farm, size, kind):
    await add_workers(farm, kind, "abcd")
    job = asyncio.create_task(delegate(farm, kind, 7, size))
    for count in (1, 2, 3):
        farm.sim.disconnect(await wait_for_start(farm, count))
    await asyncio.sleep(100)
    assert len(farm.runs) == 3
    farm.sim.reconnect(farm.runs[1][0])
    assert await asyncio.wait_for(job, size + 10) == 7
    assert len(farm.runs) == (4 if kind == "streaming" else 3)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("size", [4, 40], ids=["ends while disconnected", "still runs"])
@pytest.mark.parametrize("names", ["a", "ab"])
@pytest.mark.parametrize(("fault", "outage_s"), [("reset", 5), ("reset", 100), ("silent", 100), ("pause", 100)])
@on_a_farm
async def test_running_job_outlasts_an_interruption_of_all_workers(farm, fault, outage_s, names, size, kind):
    await add_workers(farm, kind, names)
    job = asyncio.create_task(delegate(farm, kind, 7, size))
    await wait_for_start(farm, 1)
    ends = [interrupt(farm.sim, fault, name) for name in names]
    await asyncio.sleep(outage_s)
    for name, end_fault in zip(names, ends, strict=True):
        end_fault(name)
    assert await asyncio.wait_for(job, size + 15) == 7
    if names == "a" and kind != "streaming":
        assert len(farm.runs) == 1


@pytest.mark.parametrize("is_buyer_cut_off", [False, True])
@on_a_farm
async def test_running_and_waiting_jobs_outlast_a_long_disconnection_of_their_only_worker(farm, is_buyer_cut_off):
    await farm.add("a")
    jobs = farm.batch(5, size=10)
    await wait_for_start(farm, 1)
    farm.sim.disconnect("a")
    if is_buyer_cut_off:
        farm.sim.disconnect("buyer")
        await asyncio.sleep(5)
        farm.sim.reconnect("buyer")
    await asyncio.sleep(60)
    farm.sim.reconnect("a")
    await jobs
    assert farm.shares() == {"a": 5}


@pytest.mark.parametrize("kind", KINDS)
@on_a_farm
async def test_new_bidder_takes_the_job_of_the_only_worker_after_a_crash(farm, kind):
    await add_workers(farm, kind, "a")
    job = asyncio.create_task(delegate(farm, kind, 7, size=5))
    farm.sim.crash(await wait_for_start(farm, 1))
    await asyncio.sleep(100)
    await add_workers(farm, kind, "b")
    assert await asyncio.wait_for(job, 12) == 7
    assert farm.runs == [("a", 7), ("b", 7)]


@pytest.mark.parametrize(("deadline_s", "waits_s"), [(60, 30), (3600, 300)])
@on_a_farm
async def test_job_fails_as_an_outage_if_no_worker_comes(farm, deadline_s, waits_s):
    await farm.add("a")
    job = farm.offer(size=20, deadline_s=deadline_s)
    farm.sim.crash(await wait_for_start(farm, 1))
    sent = []
    farm.buyer.bus.hand_sealed_to(lambda _, frame: sent.append(frame.type))
    with pytest.raises(AllFailed, match="its process is gone") as raised:
        await job
    assert raised.value.retryable
    assert waits_s < farm.sim.now() < waits_s + 10
    assert 0 < sum(name.endswith(".CallForProposals") for name in sent) < 100


@on_a_farm
async def test_job_does_not_wait_for_a_worker_that_has_come_back_and_stopped(farm):
    await farm.add("a")
    job = farm.offer(size=200)
    farm.sim.disconnect(await wait_for_start(farm, 1))
    await asyncio.sleep(8)
    farm.sim.reconnect("a")
    await asyncio.sleep(8)
    await farm.sim.stop("a")
    with pytest.raises(AllFailed):
        await asyncio.wait_for(job, 15)


@on_a_farm
async def test_job_fails_permanently_if_none_of_three_workers_comes_back(farm):
    await add_workers(farm, "plain", "abcd")
    job = farm.offer(size=60, deadline_s=3600)
    for count in (1, 2, 3):
        farm.sim.disconnect(await wait_for_start(farm, count))
    with pytest.raises(AllFailed, match="3 workers have died") as raised:
        await asyncio.wait_for(job, 310)
    assert (len(farm.runs), raised.value.retryable) == (3, False)


@on_a_farm
async def test_stored_work_outlasts_many_disconnections_of_its_only_worker(farm):
    results = []

    class Office(Agent):
        @on(Chore, durable="chores")
        async def dispatch(self, job, ctx):
            results.append(await ctx.delegate(job, Chore, deadline_s=60))

    await farm.add("a", concurrency=8)
    office = await farm.sim.node("office", agents=[Office()])
    await office.publish(Chore(size=20), durable=True)
    for count in (1, 2, 3, 4):
        await farm.sim.until(lambda count=count: len(farm.runs) == count, timeout_s=300, every_s=1)
        farm.sim.disconnect("a")
        await asyncio.sleep(40)  # The job fails after half of its time, and the handler is retried.
        farm.sim.reconnect("a")
    await farm.sim.until(lambda: results, timeout_s=600, every_s=1)
    assert await office.dead_letters.ls() == []
