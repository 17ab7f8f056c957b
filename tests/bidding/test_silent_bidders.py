"""The error of a job whose bidders never answer."""

import pytest

from agentbus import lowest_bid
from agentbus.bidding._contract_net import Ended, Tick
from agentbus.bidding._standing_offer import StandingOffer
from agentbus.errors import NoBids


@pytest.mark.parametrize(
    ("expected", "window_s", "deadline_s", "waited_s"),
    [(["a@1"], 0.5, 300, 10.5), ([], 2, 300, 12), (["a@1"], 0.5, 8, 4)],
)
def test_error_states_how_long_the_job_has_waited(expected, window_s, deadline_s, waited_s):
    offer = StandingOffer(lowest_bid(), value=None, expected=expected, now=0, window_s=window_s, deadline_s=deadline_s)
    while offer.phase == "bidding":
        now = offer.next_deadline()
        effects = offer.handle(Tick(), now)
    assert now == waited_s
    (ended,) = effects
    assert isinstance(ended, Ended)
    assert isinstance(ended.error, NoBids)
    assert f"no agent answered within {waited_s} s." in str(ended.error)
