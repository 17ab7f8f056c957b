"""A gossip learner names the peers whose shares had little weight."""

import pytest

from agentbus.learning import Done
from agentbus.learning.gossiping._participation import Participation
from agentbus.testing import Simulation

from .test_unequal_peers import fleet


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


@pytest.mark.slow
@pytest.mark.parametrize(("takes_s", "nodes"), [(1.5, 3), (0.1, 0)])
def test_every_peer_names_a_slow_peer_that_counts_now_and_then(takes_s, nodes):
    async def scenario(sim):
        for peer in await fleet(sim, [0.1, 0.1, takes_s], rounds=60):
            await peer.finished()
        assert [entry["learners"] for entry in sim.logs if "often late" in entry["event"]] == [["n2"]] * nodes

    Simulation(seed=1).run(scenario)
