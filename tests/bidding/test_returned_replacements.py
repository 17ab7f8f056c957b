"""The replacement of a silent winner returns the job before it has started."""

import pytest

from agentbus import lowest_bid
from agentbus.bidding._award_rules import Bid
from agentbus.bidding._contract_net import Tick
from agentbus.bidding._standing_offer import StandingOffer


@pytest.mark.parametrize(
    ("silent", "holder", "target", "doing"),
    [(1, "b", "d", "ad"), (1, "b", None, "ac"), (1, "a", "d", "b"), (2, "b", "d", "ac")],
)
def test_job_keeps_one_winner_that_is_not_silent(silent, holder, target, doing):
    bids = {name: (f"{name}@1", Bid(name, float(cost))) for cost, name in enumerate("abcd")}
    expected = [key for key, _ in bids.values()]
    offer = StandingOffer(lowest_bid(), value=None, expected=expected, now=0, window_s=1, deadline_s=20, patience_s=1)
    for key, bid in bids.values():
        offer.propose(key, bid, 0)
    for second in range(1, silent + 1):
        offer.handle(Tick(), second)
    offer.returned(f"{holder}@1", bids.get(target), silent + 0.5)
    assert list(offer.doing) == [f"{name}@1" for name in doing]
