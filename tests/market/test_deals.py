"""From the winner of a job to its payment, and award rules with numbers of any type."""

from __future__ import annotations

from typing import Any

import pytest

from agentbus.bidding._award_rules import Bid, best, lowest_bid, lowest_bids
from agentbus.bidding._contract_net import Ended, Negotiation, Proposed, WinnerFailed
from agentbus.errors import AllFailed, InvalidBid, Refused
from agentbus.market import EscrowClient, EscrowLedger, Reputation, ReputationConfig, expected_gain
from agentbus.testing import Simulation

np: Any = pytest.importorskip("numpy")


def test_a_payment_is_passed_on_to_the_ledger() -> None:
    ranked, _ = lowest_bid().rank([Bid(bidder="bert", bid=4.0)], 9.0)

    async def scenario(sim: Simulation) -> None:
        await sim.node("ledger", agents={"ledger": EscrowLedger(issuer="bank", clock=sim.now)})
        bank, bert = EscrowClient(await sim.node("bank")), EscrowClient(await sim.node("bert"))
        await bert.open("open", "bert")
        await bank.transfer("pay", "bank", "bert", ranked[0].payment)  # type: ignore[arg-type]
        assert await bert.balance("bert") == 4

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("doubled", [True, False])
def test_a_winner_that_did_not_make_its_bid_may_share_its_name(doubled: bool) -> None:
    job = Negotiation(lowest_bid(), value=None, expected=["anna"], now=0.0, window_s=1.0, deadline_s=10.0)
    for bid in (1.0, 9.0)[: 1 + doubled]:
        job.handle(Proposed(Bid(bidder="anna", bid=bid)), 0.0)
    (*_, ended) = job.handle(WinnerFailed("anna", Refused("it bid 9, and would be paid 1")), 0.0)
    assert isinstance(ended, Ended)
    assert isinstance(ended.error, AllFailed)
    hint = "two bids came from 'anna': is there another agent with this name?"
    assert (hint in str(ended.error)) is doubled
    assert isinstance(job.failures["anna"], Refused)


@pytest.mark.parametrize("three", [np.int64(3), np.float64(3.0), np.array(3), 3.0])
def test_how_many_win_is_a_whole_number_of_any_type(three: Any) -> None:
    rule = lowest_bids(three)
    assert (rule.winners, type(rule.winners)) == (3, int)


@pytest.mark.parametrize("kind", [np.int64, np.float64, np.float32, np.array])
def test_a_score_is_a_number_of_any_type(kind: Any) -> None:
    bids = [Bid(bidder="anna", bid=4.0), Bid(bidder="bert", bid=5.0)]
    ranked, unranked = best(lambda bid: kind(bid.bid)).rank(bids, None)
    assert ([entry.bid.bidder for entry in ranked], unranked) == (["bert", "anna"], {})


def test_a_score_of_several_numbers_is_told_how_to_convert_it() -> None:
    _, unranked = best(lambda bid: np.array([bid.bid, 1.0])).rank([Bid(bidder="anna", bid=4.0)], None)
    assert isinstance(unranked["anna"], InvalidBid)
    assert "score=array([4., 1.]): use a number. To get one element of an array, write array[0].item()" in str(
        unranked["anna"]
    )


def test_reputation_takes_numpys_numbers_and_one_name() -> None:
    config = ReputationConfig(pretrusted="ours", alpha=np.float64(0.5), half_life_s=np.int64(9))  # type: ignore[arg-type]
    assert config.pretrusted == {"ours"}
    reputation = Reputation(config)
    reputation.record("ours", "good", np.array(1), now=0.0)
    trust = reputation.trust(now=0.0)
    assert trust["good"] > 0.0
    assert expected_gain(np.int64(9), {"good": 1.0})(Bid(bidder="good", bid=4.0)) == 5.0
