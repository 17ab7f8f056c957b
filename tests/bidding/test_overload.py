"""A large batch waits at its buyer, and an overload fails only the excess."""

import asyncio

import pytest

from agentbus import AllFailed, DeadlineExceeded, NoBids
from agentbus.bidding import _offer_window
from agentbus.bidding._job_queue import JobQueues
from agentbus.runtime._jobs import _open_bids
from bench._figures import job_sharing

from .farm import Chore, on_a_farm


@pytest.fixture
def small_window(monkeypatch):
    monkeypatch.setattr(_offer_window, "MIN_JOBS", 4)


@pytest.mark.parametrize(("limit", "value"), [("MIN_JOBS", 4), ("MAX_BYTES", 4500)])
@on_a_farm
async def test_held_back_jobs_keep_their_order_and_their_price(farm, monkeypatch, limit, value):
    monkeypatch.setattr(_offer_window, limit, value)
    await farm.add("a", 10, weight=1)
    batch = farm.batch(20, value=15, photo=bytes(1000))
    await asyncio.sleep(0.4)
    assert farm.quotes == 4
    deals = await batch
    assert [deal.winners[0].payment for deal in deals] == pytest.approx([11] * 20)
    assert [deal.waited_s for deal in deals[4:]] == pytest.approx([0.5 + number for number in range(4, 20)], abs=0.02)


@pytest.mark.usefixtures("small_window")
@on_a_farm
async def test_running_jobs_do_not_hold_others_back(farm):
    await farm.add("a", concurrency=20)
    assert max(deal.waited_s for deal in await farm.batch(20, size=10)) < 1


@pytest.mark.usefixtures("small_window")
@on_a_farm
async def test_idle_specialist_gets_its_job_from_behind_the_window(farm):
    await farm.add("a", lambda job: 1 if job.number < 19 else None)
    await farm.add("b", lambda job: 1 if job.number == 19 else None)
    assert (await farm.batch(20))[19].waited_s < 1


@pytest.mark.usefixtures("small_window")
@on_a_farm
async def test_expired_and_cancelled_jobs_free_the_window(farm):
    await farm.add("a")
    batch = farm.batch(20, size=5)
    await asyncio.sleep(1)  # The window stays full until the second job starts.
    with pytest.raises(DeadlineExceeded, match="behind earlier jobs"):
        await farm.offer(20, deadline_s=2)
    batch.cancel()
    await asyncio.gather(batch, return_exceptions=True)
    await asyncio.sleep(0.1)
    assert (await farm.offer(21)).waited_s == 0


@pytest.mark.usefixtures("small_window")
@on_a_farm
async def test_batch_survives_a_restart_of_the_broker(farm):
    for name in "ab":
        await farm.add(name)
    batch = farm.batch(20)
    await asyncio.sleep(2)
    farm.sim.crash("broker")
    await asyncio.sleep(5)
    await farm.sim.restart("broker")
    await asyncio.wait_for(batch, 20)
    assert farm.shares().total() == 20


@on_a_farm
async def test_job_is_sent_again_if_its_winner_has_dropped_the_bid(farm, monkeypatch):
    monkeypatch.setattr(_open_bids, "OPEN", 3)
    for name in "ab":
        await farm.add(name)
    await farm.batch(10)
    assert farm.shares() == {"a": 5, "b": 5}


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("as_requests", [False, True])
def test_overloaded_workers_deliver_near_their_capacity(as_requests):
    assert job_sharing.goodput(2.0, seed=1, as_requests=as_requests) > 0.95


@pytest.mark.slow
@pytest.mark.usefixtures("small_window")
@on_a_farm
async def test_overload_beyond_the_window_still_delivers(farm):
    await farm.add("a", concurrency=4)
    jobs = []
    for number in range(160):
        jobs.append(farm.offer(number, deadline_s=3))
        await asyncio.sleep(0.1)
    outcomes = await asyncio.gather(*jobs, return_exceptions=True)
    assert sum(not isinstance(outcome, Exception) for outcome in outcomes) >= 0.85 * 64


@on_a_farm
async def test_idle_worker_tries_work_that_looks_too_long(farm):
    def request(size, timeout_s):
        return farm.buyer.request(Chore(size=size), Chore, to="a", timeout_s=timeout_s)

    await farm.add("a")
    await farm.offer(size=10)
    assert (await farm.offer(size=0.1, deadline_s=1)).result.size == 0.1
    replies = await asyncio.gather(request(2, 3), request(2, 3), request(0.1, 3.3), return_exceptions=True)
    assert [type(reply) for reply in replies] == [Chore, DeadlineExceeded, Chore]


@pytest.mark.slow
@pytest.mark.parametrize(("cost", "concurrency"), [(0, 1), (1, 1), (1, 2)])
@on_a_farm
async def test_job_that_looks_too_long_is_tried_if_the_others_have_time(farm, cost, concurrency):
    await farm.add("a", cost, concurrency=concurrency)
    await farm.batch(8, size=6)
    quick, _ = await asyncio.gather(farm.batch(5, size=0.1, deadline_s=5), farm.batch(3, size=6))
    assert max(deal.waited_s for deal in quick) < 0.5


@pytest.mark.usefixtures("small_window")
@pytest.mark.parametrize("has_refuser", [False, True])
@on_a_farm
async def test_batch_waits_for_the_restart_of_its_only_worker(farm, has_refuser):
    await farm.add("old")
    if has_refuser:
        await farm.add("refuser", None)
    batch = farm.batch(10)
    await asyncio.sleep(1)
    await farm.sim.stop("old")
    await asyncio.sleep(8)
    await farm.add("new")
    await batch
    assert farm.shares() == {"old": 1, "new": 9}


@pytest.mark.usefixtures("small_window")
@on_a_farm
async def test_whole_batch_fails_ten_seconds_after_its_only_worker_has_left(farm):
    await farm.add("a")
    jobs = [farm.offer(number) for number in range(20)]
    await asyncio.sleep(1)
    await farm.sim.stop("a")
    outcomes = await asyncio.gather(*jobs, return_exceptions=True)
    assert {type(outcome) for outcome in outcomes if isinstance(outcome, Exception)} == {AllFailed, NoBids}
    assert 11 <= farm.sim.now() < 12


@pytest.mark.slow
@pytest.mark.parametrize(("costs", "size"), [((1,), 0.02), ((1, 1), 0.3), ((1, 50), 0.3)])
@on_a_farm
async def test_batch_waits_for_room_in_small_mailboxes(farm, costs, size):
    for number, cost in enumerate(costs):
        await farm.add(f"w{number}", cost, mailbox=2)
    await farm.batch(20, size=size)
    assert farm.shares().total() == 20
    assert farm.sim.now() < 0.6 + 1.2 * 20 * size / len(costs)


@pytest.mark.usefixtures("small_window")
@pytest.mark.parametrize(("limit", "value"), [("MAX_JOBS", 4), ("MAX_BYTES", 4500)])
@on_a_farm
async def test_full_window_hides_no_job_from_an_idle_specialist(farm, monkeypatch, limit, value):
    monkeypatch.setattr(_offer_window, limit, value)
    await farm.add("a", lambda job: None if job.number in (12, 30) else 1)
    await farm.add("b", lambda job: 1 if job.number in (12, 30) else None)
    batch = farm.batch(20, photo=bytes(1000))
    await asyncio.sleep(3)
    assert len(farm.buyer.bus.shared(JobQueues)["farm.Chore"].rebalancer.jobs) == 4
    assert (await farm.offer(30)).waited_s < 0.6
    assert (await batch)[12].waited_s < 1
    order = [number for node, number in farm.runs if node == "a"]
    assert order[4:] == sorted(order)[4:]
    assert farm.buyer.statistics().open_calls == 0


@pytest.mark.usefixtures("small_window")
@on_a_farm
async def test_each_specialist_sees_a_held_back_job_once(farm, monkeypatch):
    seen = []
    monkeypatch.setattr(_offer_window, "MAX_JOBS", 4)
    await farm.add("a", lambda job: None if job.number == 19 else 1)
    await farm.add("b", lambda job: seen.append(job.number))
    batch = farm.batch(20)
    await asyncio.sleep(4)
    assert seen.count(19) == 1
    await farm.add("c", lambda job: 1 if job.number == 19 else None)
    assert (await batch)[19].waited_s < 6


@pytest.mark.usefixtures("small_window")
@on_a_farm
async def test_held_back_job_outlasts_the_silence_of_a_busy_worker(farm):
    await farm.add("a")
    first = farm.offer(10, size=5)
    await asyncio.sleep(1)
    cancelled, *jobs = (farm.offer(number) for number in range(6))
    await asyncio.sleep(1)
    farm.sim.pause("a")
    cancelled.cancel()
    await asyncio.sleep(15)
    farm.sim.resume("a")
    await asyncio.gather(first, *jobs)
    assert {number for _, number in farm.runs} >= {1, 2, 3, 4, 5}


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, 2])
def test_overloaded_workers_allow_for_a_distant_buyer(workers):
    jobs = job_sharing.arrivals(80 * workers, 4 * workers, seed=1)
    load = job_sharing.Load([job_sharing.Machine(takes_s=0.5)] * workers, jobs, deadline_s=5, delay_s=0.2)
    assert sum(10 < end_s <= 20 for end_s in job_sharing.simulate(load, seed=1)) >= 0.85 * 20 * workers
