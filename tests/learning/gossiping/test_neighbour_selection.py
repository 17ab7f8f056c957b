"""Which neighbours get a learner's shares."""

from __future__ import annotations

from agentbus.learning.gossiping import complete
from agentbus.learning.gossiping._neighbour_selection import Neighbours


def circle() -> Neighbours:
    found = Neighbours("a", complete())
    found.meet({"b", "c", "d"})
    return found


def test_neighbour_that_has_missed_a_round_is_late_until_it_has_caught_up() -> None:
    near = circle()
    near.hear("b", 1, 1)
    assert near.missing(1, {"b", "c", "d"}) == {"c", "d"}
    near.end(1, {"b", "c"})  # d has died
    assert near.timely == {"b", "d"}
    near.hear("c", 1, 3)
    assert "c" not in near.timely  # it is still behind
    near.hear("c", 2, 3)
    assert "c" in near.timely
