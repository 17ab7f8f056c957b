"""Jobs that are offered to a sample of the bidders."""

import asyncio
from random import Random

import pytest

from agentbus import Agent, NoBids, cooperative, lowest_bid, second_price
from agentbus.awards import lowest_bids
from agentbus.bidding._award_rules import Bid
from agentbus.bidding._contract_net import CallAgain
from agentbus.bidding._sampling import REDISCOVERY_S, BidderPool, SampledOffer
from agentbus.errors import ConfigurationError
from harness.realm_servers import World

from .cabs import Ride, Trip
from .farm import Chore, on_a_farm

WORKERS = 8


async def discover(farm, cost=lambda number, job: 1.0, count=WORKERS, **options):
    """Start workers, and let the buyer find them."""
    nodes = [await farm.add(f"w{n}", lambda job, n=n: cost(n, job), **options) for n in range(count)]
    assert (await farm.offer(-1, size=0, sample=3)).bidders == count
    await farm.sim.sleep(0.1)
    farm.runs.clear()
    return nodes


def broadcasts(farm):
    return sum(len(farm.sim.log.find("deliver", subject=kind)) for kind in (".call.", ".closed."))


@pytest.mark.parametrize("count", [5, 20])
@on_a_farm
async def test_sampled_job_takes_the_same_messages_in_any_fleet(farm, count):
    await discover(farm, count=count)
    before = len(farm.sim.log.find("deliver"))
    deal = await farm.offer(size=0, sample=3)
    await farm.sim.sleep(0.01)
    assert deal.bidders == 3
    assert len(farm.sim.log.find("deliver")) - before == 3 * 3 + 2


@on_a_farm
async def test_best_bid_of_the_sample_wins_and_the_losers_learn_its_price(farm):
    asked = []
    histories = {}

    def cost(number, job):
        asked.append(number)
        return 1.0 + number

    def strategy(cost, terms, history):
        histories[asked[-1]] = [(past.won, past.price) for past in history]
        return cost

    await discover(farm, cost, weight=1.0, strategy=strategy)
    asked.clear()
    deal = await farm.offer(sample=3, award=second_price())
    first, second, third = sorted(asked)
    assert (deal.winners[0].agent, deal.winners[0].price) == (f"w{first}", 1.0 + second)
    await farm.sim.sleep(0.1)
    await farm.offer()
    learned = {number: history[1] for number, history in histories.items() if len(history) > 1}
    assert learned == {number: (number == first, 1.0 + second) for number in (first, second, third)}


@pytest.mark.parametrize(
    ("rule", "sample", "bidders"),
    [(lowest_bid(), 1, 1), (second_price(), 1, WORKERS), (second_price(), 2, 2), (lowest_bids(3), 2, WORKERS)],
)
@on_a_farm
async def test_sample_with_too_few_bids_for_the_rule_is_followed_by_a_call_to_all(farm, rule, sample, bidders):
    await discover(farm)
    deal = await farm.offer(sample=sample, award=rule, value=100)
    assert (deal.bidders, deal.winners[0].price, len(farm.runs)) == (bidders, 1.0, rule.winners)
    assert deal.waited_s < 0.1


@on_a_farm
async def test_only_capable_worker_is_found_outside_the_sample(farm):
    await discover(farm, lambda number, job: 1.0 if job.number in (-1, number) else None)
    await farm.batch(4, sample=2)
    assert sorted(farm.runs) == [(f"w{number}", number) for number in range(4)]
    with pytest.raises(NoBids) as raised:
        await farm.offer(99, sample=2)
    assert len(raised.value.refusals) == WORKERS


@pytest.mark.parametrize("how", ["node stops", "agent stops", "crash", "freeze"])
@on_a_farm
async def test_sampled_job_reaches_the_successor_of_all_known_workers(farm, how):
    for node in await discover(farm, count=4):
        match how:
            case "node stops":
                await node.stop()
            case "agent stops":
                await node.remove(node.name)
            case "crash":
                farm.sim.crash(node.name)
            case "freeze":
                farm.sim.freeze(node.name)
    await farm.add("successor")
    deal = await farm.offer(sample=2)
    assert farm.runs == [("successor", 0)]
    assert deal.waited_s < (0.6 if "stops" in how else 1.1)


@on_a_farm
async def test_sampled_job_fails_at_once_after_all_workers_have_stopped(farm):
    for node in await discover(farm, count=4):
        await node.stop()
    began_s = farm.sim.now()
    with pytest.raises(NoBids, match="no agent bids"):
        await farm.offer(sample=2)
    assert farm.sim.now() - began_s < 0.1


@pytest.mark.parametrize("waiting", [2, 12])
@on_a_farm
async def test_added_workers_take_waiting_sampled_jobs(farm, waiting):
    await discover(farm, count=4, takes_s=10.0)
    batch = farm.batch(4 + waiting, sample=2)
    await farm.sim.sleep(2)
    for name in ("new-1", "new-2"):
        await farm.add(name, takes_s=10.0)
    await farm.sim.sleep(1)
    assert farm.shares() == dict.fromkeys(["w0", "w1", "w2", "w3", "new-1", "new-2"], 1)
    await batch
    assert farm.shares().total() == 4 + waiting


@on_a_farm
async def test_added_worker_takes_a_sampled_job_that_waits_behind_the_jobs_of_another_buyer(farm):
    await discover(farm, count=4, takes_s=10.0)
    other = await farm.sim.node("other")
    busy = asyncio.create_task(other.delegate(Chore(number=9, size=1), Chore, award=lowest_bids(4), deadline_s=60))
    await farm.sim.sleep(1)
    await farm.add("new")
    deal = await farm.offer(sample=2)
    assert deal.winners[0].agent == "new"
    assert deal.waited_s < 1
    await busy


@on_a_farm
async def test_job_whose_sample_is_busy_moves_without_a_broadcast(farm):
    await discover(farm, count=16, takes_s=10.0)
    before = broadcasts(farm)
    jobs = []
    for number in range(12):
        jobs.append(farm.offer(number, sample=1))
        await farm.sim.sleep(0.1)
    deals = await asyncio.gather(*jobs)
    assert any(deal.bidders > 1 for deal in deals), "no job has moved"
    assert set(farm.shares().values()) == {1}
    assert broadcasts(farm) == before


@pytest.mark.parametrize(("jobs", "pause_s"), [(WORKERS, 0), (0, REDISCOVERY_S)])
@on_a_farm
async def test_new_worker_is_discovered_although_no_job_waits(farm, jobs, pause_s):
    await discover(farm)
    await farm.add("new")
    for _ in range(jobs):
        assert (await farm.offer(sample=2)).bidders == 2
    await farm.sim.sleep(pause_s)
    assert (await farm.offer(sample=2)).bidders == WORKERS + 1


@pytest.mark.slow
@pytest.mark.parametrize(("size", "bidders"), [(100_000, 2), (600_000, 3)])
@on_a_farm
async def test_job_that_is_too_large_for_an_inbox_goes_to_all_bidders(farm, size, bidders):
    await discover(farm, count=3)
    deal = await farm.offer(photo=bytes(size), sample=2)
    assert (deal.bidders, len(deal.result.photo)) == (bidders, size)
    assert deal.waited_s < 0.4


@on_a_farm
async def test_streaming_job_can_be_sampled(farm):
    for number in range(4):
        await farm.add(f"w{number}", streams=True)
    for quotes in (4, 6):
        async with farm.buyer.stream(Chore(number=7), Chore, award=lowest_bid(), sample=2) as answer:
            chunks = [chunk async for chunk in answer]
        assert (chunks, farm.quotes) == ([Chore(number=7)], quotes)


@pytest.mark.parametrize("sample", [0, -1, 0.5, True, "8"])
@on_a_farm
async def test_sample_must_be_a_number_of_bidders(farm, sample):
    await farm.add("w")
    with pytest.raises(ConfigurationError, match="such as sample=8"):
        await farm.offer(sample=sample)


@pytest.mark.parametrize(("node", "drawn"), [("north", 3), ("", 0), ("a.>", 0), ("x" * 2000, 0)], ids=range(4))
def test_pool_draws_no_bidder_without_a_usable_inbox(node, drawn):
    pool = BidderPool()
    nodes = {"a@1": "a", "b@1": "b", "c@1": "c", "d@1": node}
    for bidder, name in nodes.items():
        pool.add(bidder, name)
    assert len(pool.draw(3, frozenset(nodes), Random(1).sample)) == drawn


def test_bid_that_is_only_a_last_resort_does_not_complete_a_sample():
    offer = SampledOffer(lowest_bid(), value=None, expected=(), now=0, window_s=1, deadline_s=5)
    offer.working = {}
    offer.competes = lambda bidder: False
    offer.restrict(frozenset({"a@1"}))
    assert offer.propose("a@1", Bid("a", 1.0), 0) == [CallAgain(keep_answers=True)]


class TwoTrades(Agent):
    @cooperative(Chore, Chore)
    async def work(self, job, ctx):
        return job

    @work.cost
    def effort(self, job):
        return 1.0

    @cooperative(Ride, Trip)
    async def drive(self, ride, ctx):
        return Trip(node=ctx.node)

    @drive.cost
    def distance(self, ride):
        return 1.0


@pytest.mark.slow
async def test_samples_work_with_identities_and_reach_one_behavior_of_one_copy(tmp_path):
    world = World(tmp_path)
    world.start()
    try:
        async with (
            world.enroller(),
            world.node("north", {"anna": TwoTrades(), "bert": TwoTrades()}),
            world.node("south", {"anna": TwoTrades(), "bert": TwoTrades()}),
            world.node("buyer") as buyer,
        ):
            for job, result in ((Chore(), Chore), (Ride(), Trip)):
                await buyer.delegate(job, result, award=lowest_bids(4), sample=2, bid_window_s=2, deadline_s=60)
                jobs = (buyer.negotiate(job, result, sample=2, bid_window_s=30, deadline_s=60) for _ in range(3))
                assert [((await each).bidders) for each in jobs] == [2, 2, 2]
    finally:
        world.stop()
