"""A gossip learner names the peers whose shares had little weight."""

import pytest

from agentbus.learning import Done
from agentbus.learning.gossiping._participation import Participation


@pytest.mark.parametrize(
    ("history", "reported"),
    [
        ("1--1---1", True),
        ("13333333", True),
        ("1      1", True),
        ("111-2111", False),
        ("    1111", False),
        ("1dddddd1", False),
    ],
)
def test_peer_with_rare_or_old_shares_is_reported(history, reported):
    """Each character is a round: the age of the peer's share, or a peer that is late (-), distant (d) or offline."""
    participation = Participation("me", len(history))
    for number, each in enumerate(history, 1):
        ages = {"peer": int(each)} if each.isdigit() else {}
        done = Done(number=number, counted=("me", *ages), left_out={"peer": "late"} if each == "-" else {})
        participation.record(done, ages, ["peer"] if each == "d" else [])
    assert [names for _, names in participation.warnings(())] == [["peer"]] * reported
