"""The prices of the default strategy settle, and follow the market."""

import asyncio
from collections import Counter, deque
from math import sin
from random import Random
from statistics import fmean

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agentbus import lowest_bid, second_price
from agentbus.awards import Bid, best, lowest_bids
from agentbus.market import Reputation, ReputationConfig, expected_gain
from agentbus.negotiation import Terms
from agentbus.policies import Past, adaptive
from agentbus.testing import Simulation

from .cabs import Ride, Trip
from .traders import Trader, market

BOUND = 3.271


class Auctions:
    """Runs real policies and award rules without a network, and records the outcomes as a bidder does."""

    def __init__(self, weights):
        self.policies = [Trader(0, weight).policy("drive") for weight in weights]

    def run(self, costs, rule=None):
        """Return the index and the payment of the best bidder. An agent whose cost is None does not bid."""
        rule = rule or lowest_bid()
        terms = Terms(second_price=rule.second_price)
        bids = [
            Bid(str(agent), policy.decide(None, terms, lambda _, cost=cost: cost, 0).bid, policy.weight)
            for agent, (policy, cost) in enumerate(zip(self.policies, costs, strict=True))
            if cost is not None
        ]
        ranked, _ = rule.rank(bids, None)
        closing_price = ranked[rule.winners - 1].price
        for place, (bid, price) in enumerate(ranked):
            won = place < rule.winners
            past = Past(costs[int(bid.bidder)], bid.bid, won, price if won else closing_price, rule.second_price)
            self.policies[int(bid.bidder)].history.append(past)
        return int(ranked[0].bid.bidder), ranked[0].payment

    def payments(self, costs, jobs):
        return [self.run(costs)[1] for _ in range(jobs)]


amounts = st.floats(0, 1e12)


@given(amounts, st.lists(st.builds(Past, amounts, amounts, st.booleans(), amounts, st.booleans()), max_size=100))
def test_bid_is_bounded_after_any_history(cost, history):
    assert 1.01 * cost <= adaptive(cost, Terms(), history) <= BOUND * cost


@pytest.mark.parametrize(("weight", "price"), [(1, 32.7), (0.5, 21.35)])
def test_lone_bidder_levels_off(weight, price):
    assert Auctions([weight]).payments([10], 200)[64:] == pytest.approx([price] * 136, abs=0.01)


def test_longer_history_of_a_program_does_not_raise_the_bound():
    auctions = Auctions([1])
    auctions.policies[0].history = deque()
    assert max(auctions.payments([10], 100)) < 10 * BOUND


@pytest.mark.parametrize("rival", [10, 12, 25])
def test_constant_costs_give_a_price_near_the_second_cost(rival):
    payments = Auctions([1, 1]).payments([10, rival], 1000)[100:]
    assert 10 + 0.7 * (rival - 10) < fmean(payments) < 1.02 * rival
    assert max(payments) < 1.1 * rival


@pytest.mark.parametrize(
    ("before", "after"),
    [((10, None), (10, 12)), ((10, None), (10, 10)), ((10, 25), (10, 11)), ((10, 12), (10, 25)), ((10, 20), (20, 10))],
)
def test_price_follows_a_change_within_100_jobs(before, after):
    auctions = Auctions([1, 1])
    auctions.payments(before, 300)
    assert 0.85 * max(after) < fmean(auctions.payments(after, 130)[100:]) < 1.05 * max(after)


@pytest.mark.parametrize("seed", range(5))
def test_random_market_is_cheap_efficient_and_profitable(seed):
    rng = Random(seed)
    rates = [rng.uniform(10, 25) for _ in range(2 + seed)]
    auctions = Auctions([1] * len(rates))
    table = [[rate * rng.uniform(0.7, 1.3) for rate in rates] for _ in range(700)]
    deals = [(costs, *auctions.run(costs)) for costs in table][100:]
    spent = sum(costs[winner] for costs, winner, _ in deals)
    assert spent <= 1.05 * sum(min(costs) for costs, _, _ in deals)
    assert 1.03 * spent <= sum(payment for *_, payment in deals) <= 1.1 * sum(sorted(costs)[1] for costs, *_ in deals)


@pytest.mark.parametrize("agents", [2, 3, 5])
def test_agents_with_equal_costs_take_turns(agents):
    auctions = Auctions([1] * agents)
    winners = Counter([auctions.run([10] * agents)[0] for _ in range(500)][200:])
    assert [winners[agent] for agent in range(agents)] == pytest.approx([300 / agents] * agents, rel=0.2)


@pytest.mark.parametrize(("amplitude", "pace", "phase"), [(8, 20, 1.57), (8, 50, 1.57), (5, 40, 3.14)])
def test_cheapest_agent_wins_while_costs_rise_and_fall(amplitude, pace, phase):
    auctions = Auctions([1, 1])
    table = [[10 + amplitude * sin(job / pace + shift) for shift in (0, phase)] for job in range(1000)]
    assert sum(costs[auctions.run(costs)[0]] for costs in table) <= 1.05 * sum(map(min, table))


def test_cheapest_agent_does_not_gamble_its_jobs_away():
    rng = Random(1)
    auctions = Auctions([1, 1])
    winners = [auctions.run([rng.uniform(8, 12), rng.uniform(15, 25)])[0] for _ in range(1000)]
    assert fmean(winners) < 0.07


@pytest.mark.sampled
@pytest.mark.parametrize("jobs", [1000, pytest.param(10_000, marks=pytest.mark.extended)])
@pytest.mark.parametrize("weights", [(1, 1, 1), (0.5, 1, 0.25)])
@pytest.mark.parametrize("spread", [0, 0.3])
@pytest.mark.parametrize("rule", ["lowest bid", "second price", "two winners", "reputation", "incumbent"])
def test_prices_neither_diverge_nor_collapse(rule, spread, weights, jobs):
    rng = Random(1)
    auctions = Auctions(weights)
    reputation = Reputation(ReputationConfig(pretrusted=frozenset({"buyer"})))
    for agent in "012":
        reputation.record("buyer", agent, 1, now=0)
    trust = {}
    rules = {
        "lowest bid": lowest_bid(),
        "second price": second_price(),
        "two winners": lowest_bids(2),
        "reputation": best(expected_gain(40, trust, newcomer=0.9)),
        "incumbent": best(expected_gain(40, trust)),  # The most trusted agent has no real competitor.
    }
    ratios = []
    for job in range(jobs):
        if job % 50 == 0:
            trust.update(reputation.trust(job))
        costs = [rate * rng.uniform(1 - spread, 1 + spread) for rate in (10, 12, 14)]
        winner, payment = auctions.run(costs, rules[rule])
        reputation.record("buyer", str(winner), 1, now=job)
        ratios.append(payment / costs[winner])
    for start in range(100, jobs, 300):
        assert 1.02 < fmean(ratios[start : start + 300]) < (BOUND if rule == "incumbent" else 1.5)


@pytest.mark.slow
@pytest.mark.parametrize(("weight", "size"), [(1, 16), (1, 64), (0.5, 100)])
def test_waves_of_instant_jobs_do_not_alternate_between_the_agents(weight, size):
    async def scenario(sim):
        cheap, dear = Trader(10, weight), Trader(14)
        buyer = await market(sim, [cheap, dear])
        for _ in range(400 // size):
            deals = await asyncio.gather(*(buyer.negotiate(Ride(), Trip) for _ in range(size)))
        assert dear.started < 0.04 * cheap.started
        assert 10 + 2.5 * weight < fmean(deal.winners[0].payment for deal in deals) < 14

    Simulation(1).run(scenario)
