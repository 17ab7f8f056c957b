"""A burst is shared among agents that work for a profit, by moves and referrals."""

import asyncio
from math import inf

import pytest

from agentbus import NoBids, lowest_bid, second_price
from agentbus.awards import Bid, best
from agentbus.bidding._contract_net import Tick
from agentbus.bidding._standing_offer import StandingOffer
from agentbus.testing import Simulation

from .cabs import Ride, Tour, Trip
from .traders import Trader, market


async def burst(buyers, count=30, takes_s=1.0, **options):
    jobs = (
        buyers[job % len(buyers)].negotiate(Ride(takes_s=takes_s), Trip, deadline_s=60, patience_s=inf, **options)
        for job in range(count)
    )
    return await asyncio.gather(*jobs)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("weights", [(1, 1, 1), (0.5, 0.5, 0.5), (1, 0.5, 0)])
@pytest.mark.parametrize("buyers", [1, 5])
@pytest.mark.parametrize("options", [{}, {"value": 15}, {"award": second_price(), "value": 1000}])
def test_burst_is_shared_at_the_original_bids(weights, buyers, options):
    async def scenario(sim):
        traders = [Trader(10, weight) for weight in weights]
        desks = [await market(sim, traders), *[await sim.node(f"desk{number}") for number in range(1, buyers)]]
        deals = await asyncio.wait_for(burst(desks, **options), 12.5)
        assert sum(trader.started for trader in traders) == 30
        assert max(deal.winners[0].payment for deal in deals) <= 11
        assert not any(deal.failures for deal in deals)

    Simulation(1).run(scenario)


def test_burst_is_shared_among_copies_of_one_agent():
    async def scenario(sim):
        traders = [Trader(10) for _ in range(3)]
        for number, trader in enumerate(traders):
            await sim.node(f"depot{number}", agents={"trader": trader})
        await burst([await sim.node("buyer")])
        assert [trader.started for trader in traders] == pytest.approx([10, 10, 10], abs=1)

    Simulation(1).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("weight", [0, 1])
def test_burst_of_streaming_jobs_is_shared(weight):
    async def scenario(sim):
        traders = [Trader(10, weight) for _ in range(3)]
        buyer = await market(sim, traders)

        async def tour():
            async with buyer.stream(Tour(stops=2), Trip, award=lowest_bid(), patience_s=inf) as stream:
                return len([chunk async for chunk in stream])

        assert await asyncio.gather(*(tour() for _ in range(9))) == [2] * 9
        assert [trader.started for trader in traders] == pytest.approx([3, 3, 3], abs=1)

    Simulation(1).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("takes_s", [0, 0.001])
def test_instant_jobs_stay_with_the_cheapest_agent_and_later_long_jobs_are_shared(takes_s):
    async def scenario(sim):
        traders = [Trader(10), Trader(12)]
        buyer = await market(sim, traders)
        await burst([buyer], takes_s=takes_s)
        assert traders[1].started == 0
        await burst([buyer])
        assert traders[1].started >= 12

    Simulation(1).run(scenario)


@pytest.mark.parametrize("obstacle", ["too expensive", "fails", "refuses", "scored lower"])
def test_winner_does_the_jobs_that_the_idle_agent_cannot_get(obstacle):
    async def scenario(sim):
        winner, idle = Trader(10), Trader(14)
        buyer = await market(sim, [winner, idle, Trader(14.5)] if obstacle == "too expensive" else [winner, idle])
        idle.fails = obstacle == "fails"
        options = {"award": best(lambda bid: float(bid.bidder == "trader0"))} if obstacle == "scored lower" else {}
        if obstacle == "too expensive":
            idle.policy("drive").strategy = lambda cost, terms, history: cost + 2
        if obstacle == "refuses":

            def withdraw_after_bidding(cost, terms, history):
                idle.cost = None if winner.started else idle.cost
                return cost

            idle.policy("drive").strategy = withdraw_after_bidding
        deals = await burst([buyer], 6, value=15, **options)
        assert idle.started == 0
        assert winner.started == sum(deal.winners[0].agent == "trader0" for deal in deals) >= 3

    Simulation(1).run(scenario)


def test_referred_job_is_one_outcome_in_the_winners_history():
    async def scenario(sim):
        winner, other = Trader(10), Trader(12)
        await burst([await market(sim, [winner, other])], 10)
        await sim.sleep(1)
        assert [past.won for past in winner.policy("drive").history] == [True] * 10
        assert other.started
        assert not any(past.won for past in other.policy("drive").history)

    Simulation(1).run(scenario)


def test_late_duplicate_of_an_award_does_not_win_a_referred_job_again(monkeypatch):
    async def scenario(sim):
        traders = [Trader(10), Trader(12)]
        buyer = await market(sim, traders)
        send = type(buyer.transport).send

        def repeat_awards(transport, subject, *rest):
            if transport is buyer.transport and ".in.depot0." in subject:
                asyncio.get_running_loop().call_later(1.2, send, transport, subject, *rest)
            return send(transport, subject, *rest)

        monkeypatch.setattr(type(buyer.transport), "send", repeat_awards)
        await burst([buyer], 2)
        assert [trader.started for trader in traders] == [1, 1]

    Simulation(1).run(scenario)


def awarded_to_anna(competes=None):
    names = ["anna@1", "bert@1", "cleo@1"]
    machine = StandingOffer(lowest_bid(), value=None, expected=names, now=0, window_s=1, deadline_s=10, patience_s=5)
    machine.competes = competes
    for amount, name in enumerate(names):
        machine.propose(name, Bid(name[:4], float(amount)), 0)
    return machine


@pytest.mark.parametrize(
    ("distrusted", "stuck", "below", "winner"),
    [("", "", inf, "bert@1"), ("bert@1", "", inf, "cleo@1"), ("", "bert@1", inf, "cleo@1"), ("", "", 1.0, "anna@1")],
)
def test_referral_reaches_only_a_cheaper_candidate_that_is_trusted_and_not_stuck(distrusted, stuck, below, winner):
    machine = awarded_to_anna(competes=lambda bidder: bidder != distrusted)
    machine.waits_s = {stuck: inf}
    machine.refer("anna@1", below, 0)
    assert list(machine.doing) == [winner]
    assert not machine.may_refer(winner)


def test_second_referral_is_a_failure():
    machine = awarded_to_anna()
    machine.refer("anna@1", 0.0, 0)
    machine.refer("anna@1", 0.0, 0)
    assert (list(machine.doing), list(machine.failures)) == (["bert@1"], ["anna@1"])


def test_referral_of_a_replaced_winner_starts_no_further_copy():
    machine = awarded_to_anna()
    machine.handle(Tick(), 5)
    assert machine.refer("anna@1", inf, 6) == []
    assert list(machine.doing) == ["bert@1"]


@pytest.mark.parametrize("weight", [0, 0.5, 1])
@pytest.mark.parametrize(("value", "is_busy"), [(15, True), (5, False)])
def test_refusal_blames_the_backlog_only_if_an_idle_agent_would_bid(weight, value, is_busy):
    async def scenario(sim):
        buyer = await market(sim, [*(Trader(100) for _ in range(3)), Trader(10, weight)])
        first = asyncio.create_task(burst([buyer], 1))
        await sim.sleep(0.7)
        with pytest.raises(NoBids) as raised:
            await buyer.delegate(Ride(), Trip, value=value)
        assert ("busy" in str(raised.value)) == ("Raise value=" in str(raised.value)) == is_busy
        await first

    Simulation(1).run(scenario)
