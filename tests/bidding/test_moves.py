"""A job stays on offer until it starts."""

import asyncio
from math import inf

import pytest

from agentbus import lowest_bid, second_price
from agentbus.awards import best, lowest_bids
from agentbus.bidding._job_queue import JobQueues
from agentbus.runtime._jobs._job_holder import JobHolder
from agentbus.testing import Simulation
from bench._figures import job_sharing
from bench._figures.job_sharing import Load, Machine

from .farm import Chore, Farm, on_a_farm


@pytest.mark.parametrize("weight", [0, 0.5, 1])
@pytest.mark.parametrize("rule", [lowest_bid(), second_price()], ids=["first price", "second price"])
@on_a_farm
async def test_added_worker_helps_without_raising_the_bill(farm, weight, rule):
    for name in "ab":
        await farm.add(name, 10, weight=weight)
    batch = farm.batch(14, value=15, award=rule)
    await asyncio.sleep(1.2)
    await farm.add("c", 10, weight=weight)
    deals = await batch
    assert farm.shares()["c"] >= 4
    assert {(deal.winners[0].agent, deal.result.number) for deal in deals} == set(farm.runs)
    assert max(deal.winners[0].payment for deal in deals) <= (10 if rule.second_price else 10 + weight)
    assert not any(deal.failures for deal in deals)


@on_a_farm
async def test_competitive_newcomer_matches_the_price_that_the_others_have_learned(farm):
    await farm.add("a", 10, weight=1, strategy=lambda cost, terms, history: 1.01 * cost)
    batch = farm.batch(4)
    await asyncio.sleep(0.6)
    await farm.add("b", 10, weight=1)
    assert [deal.winners[0].payment for deal in await batch] == [10.1] * 4
    assert farm.shares()["b"] == 2


@pytest.mark.slow
@pytest.mark.parametrize("cost", [8, 10, 12])
def test_truthful_bid_earns_the_most_in_a_second_price_batch(cost):
    def profit(factor):
        async def scenario(sim):
            farm = Farm(sim)
            await farm.add("rival", 10, weight=1)
            await farm.add("me", cost, weight=1, strategy=lambda cost, terms, history: factor * cost)
            winners = [deal.winners[0] for deal in await farm.batch(6, award=second_price(), value=100)]
            return sum(winner.payment - cost for winner in winners if winner.agent == "me")

        return Simulation(1).run(scenario)

    assert profit(1) >= max(profit(1.1), profit(1.6))


@pytest.mark.slow
@pytest.mark.parametrize(
    "load",
    [
        *(load for load, _ in job_sharing.BATCHES.values()),
        Load([Machine()] * 3, job_sharing.batch(30), buyers=15),
        Load([Machine()] + [Machine(start_s=2)] * 3, job_sharing.batch(100), delay_s=0.05),
    ],
    ids=[*job_sharing.BATCHES, "many buyers", "distant workers"],
)
def test_batch_takes_about_as_long_as_with_a_shared_queue(load):
    assert job_sharing.relative_duration(load, seed=1) <= 1.2


@on_a_farm
async def test_equal_bids_go_to_the_worker_that_can_start_first(farm):
    for name in "ab":
        await farm.add(name, 0)
    first = farm.offer(0, size=5)
    await asyncio.sleep(1)
    assert (await farm.offer(1)).waited_s == 0
    await first


@pytest.mark.parametrize("obstacle", ["value", "refusal", "score", "price"])
@on_a_farm
async def test_job_does_not_move_against_the_terms(farm, obstacle):
    await farm.add("a")
    terms = {"value": {"value": 1.2}, "score": {"award": best(lambda bid: float(bid.bidder == "a"))}}
    batch = farm.batch(6, **terms.get(obstacle, {}))
    await asyncio.sleep(0.7)
    await farm.add("b", {"refusal": None, "price": 20}.get(obstacle, 1.5))
    await batch
    assert farm.shares() == {"a": 6}
    assert farm.quotes < 40


@on_a_farm
async def test_job_moves_to_a_newcomer_with_a_better_score(farm):
    await farm.add("a")
    batch = farm.batch(4, award=best(lambda bid: float(bid.bidder == "b")))
    await asyncio.sleep(0.7)
    await farm.add("b", 50, takes_s=0.1)
    await batch
    assert farm.shares() == {"a": 1, "b": 3}


@pytest.mark.slow
@on_a_farm
async def test_expensive_worker_gets_no_job_that_the_cheap_workers_will_share(farm):
    for name, cost in zip("eabcd", (5, 1, 1, 1, 1), strict=True):
        await farm.add(name, cost, takes_s=cost)
    await farm.batch(12)
    assert farm.shares() == dict.fromkeys("abcd", 3)


@on_a_farm
async def test_worker_that_has_refused_takes_jobs_when_its_state_changes(farm):
    await farm.add("a")
    await farm.add("b", lambda job: 1 if farm.sim.now() > 2 else None, takes_s=0.1)
    await farm.batch(20)
    assert farm.shares()["b"] >= 15


@on_a_farm
async def test_several_winners_stay_distinct(farm):
    for name in "ab":
        await farm.add(name)
    batch = farm.batch(9, award=lowest_bids(2))
    await asyncio.sleep(0.7)
    for name in "cd":
        await farm.add(name)
    await asyncio.sleep(2)
    await farm.sim.stop("a")
    assert all(len({winner.agent for winner in deal.winners}) == 2 for deal in await batch)
    assert len(farm.runs) == len(set(farm.runs)) == 18
    assert farm.sim.now() < 7.5


@pytest.mark.parametrize(("has_worked", "within_s"), [(True, 7), (False, 25)])
@on_a_farm
async def test_jobs_leave_a_stuck_worker_even_for_a_higher_price(farm, has_worked, within_s):
    await farm.add("a")
    await farm.add("b", 50)
    if has_worked:
        await farm.offer(10)
    stuck = farm.offer(11, size=500)
    await farm.sim.until(lambda: ("a", 11) in farm.runs)
    await asyncio.wait_for(farm.batch(3, deadline_s=60), within_s)
    assert farm.shares()["b"] == 3
    stuck.cancel()


@on_a_farm
async def test_cheap_worker_keeps_only_the_jobs_that_it_can_finish_in_time(farm):
    await farm.add("a")
    await farm.add("b", 100)
    await farm.batch(15, deadline_s=11)
    assert farm.shares() == {"a": 10, "b": 5}


@pytest.mark.parametrize("streams", [False, True])
@on_a_farm
async def test_jobs_of_a_stopping_worker_wait_for_its_busy_successor(farm, streams):
    async def offer(number):
        terms = {"award": lowest_bid(), "value": 1.5, "deadline_s": 60, "patience_s": inf}
        if not streams:
            return await farm.offer(number, **terms)
        async with farm.buyer.stream(Chore(number=number, size=1), Chore, **terms) as chunks:
            return [chunk async for chunk in chunks]

    await farm.add("old", streams=streams)
    batch = asyncio.gather(*map(offer, range(8)))
    await asyncio.sleep(0.6)
    await farm.add("new", streams=streams, mailbox=2)
    await asyncio.sleep(0.4)
    await farm.sim.stop("old")
    await batch
    assert farm.shares() == {"old": 1, "new": 7}


@pytest.mark.slow
@pytest.mark.parametrize("seed", [10, *range(10), *range(11, 40)])
def test_each_job_runs_once_while_workers_come_and_go_on_uneven_lines(seed):
    async def scenario(sim):
        farm, rng = Farm(sim), sim.rng
        sim.link(delay_s=(0, rng.choice((0.001, 0.05))), duplicate=0.05)
        for name in ("w0", "w1"):
            await farm.add(name)
        jobs = []
        for step in range(5):
            jobs += (farm.offer(12 * step + number, size=rng.expovariate(4)) for number in range(12))
            await farm.add(f"w{step + 2}", rng.choice((0, 1, 3)), weight=rng.random(), concurrency=rng.randint(1, 3))
            await sim.sleep(rng.random())
            await sim.stop(f"w{step}")
        await asyncio.wait_for(asyncio.gather(*jobs), 20)
        assert farm.shares().total() == 60
        queue = farm.buyer.bus.shared(JobQueues)["farm.Chore"]
        assert queue.awarded == queue.working == queue.rebalancer.jobs == {}
        assert farm.buyer.statistics().open_calls == 0

    Simulation(seed).run(scenario)


@pytest.mark.parametrize(
    ("cost", "rule", "moves"),
    [(50, lowest_bid(), False), (1, best(lambda bid: float(bid.bidder == "a")), False), (8, lowest_bid(), True)],
)
@on_a_farm
async def test_award_rule_decides_about_jobs_that_can_wait_for_a_stuck_worker(farm, cost, rule, moves):
    await farm.add("a")
    await farm.add("b", cost)
    await farm.offer(10, award=rule)
    await asyncio.gather(farm.offer(11, size=15, award=rule), farm.batch(3, award=rule))
    assert farm.shares()["b"] == (3 if moves else 0)


@pytest.mark.parametrize("winners", [1, 2])
@on_a_farm
async def test_returned_jobs_wait_for_the_bid_of_an_unknown_successor(farm, winners):
    await farm.add("old")
    await farm.add("other", 1 if winners == 2 else None)
    batch = farm.batch(4, award=lowest_bids(winners))
    await asyncio.sleep(0.8)
    await farm.add("new")
    farm.sim.link("new", delay_s=(0.05, 0.05))
    await farm.sim.stop("old")
    await batch
    assert len(farm.runs) == len(set(farm.runs)) == 4 * winners


@pytest.mark.parametrize("weight", [0, 0.5])
@on_a_farm
async def test_bid_stays_valid_when_a_stalled_buyer_repeats_its_call(farm, weight):
    await farm.add("a", weight=weight)
    await farm.offer(99)
    farm.sim.link(delay_s=(0.01, 0.01))
    first = farm.batch(3, size=5)
    await asyncio.sleep(0.005)
    second = asyncio.gather(*(farm.offer(number) for number in range(3, 6)))
    await asyncio.sleep(0.018)  # The first jobs are awarded, and the bids for the others are in transit.
    farm.sim.freeze("buyer")
    await asyncio.sleep(1)
    farm.sim.thaw("buyer")
    assert not any(deal.failures for deal in [*await first, *await second])


@on_a_farm
async def test_quick_jobs_with_free_handlers_are_not_reported_on_a_busy_loop(farm, monkeypatch):
    hold, held = JobHolder.hold, []

    def hold_and_check(self, job, **options):
        hold(self, job, **options)
        held.append(job)
        self._starts = 0
        self._report_waiting(farm.sim.now())  # Unlike the simulation, uvloop can run a due timer before new tasks.

    await farm.add("a", takes_s=0, concurrency=64)
    await farm.batch(2)
    monkeypatch.setattr(JobHolder, "hold", hold_and_check)
    await farm.batch(16)
    assert [job.reported for job in held] == [False] * 16
