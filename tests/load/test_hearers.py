"""What became of events, by the statistics of those who hear them."""

from __future__ import annotations

from agentbus.load.hearers import Heard, Hearers

BEFORE = [Heard("a", 100, 5, 0), Heard("b", 7, 0, 0)]


def test_shared_events_are_added_up() -> None:
    hearers = Hearers(BEFORE, shared=True)
    hearers.look([Heard("a", 130, 15, 0), Heard("b", 37, 0, 10)])
    assert (hearers.waiting(100), hearers.unhandled(100), hearers.silent) == (20, 40, [])


def test_events_for_all_count_when_each_has_handled_them() -> None:
    hearers = Hearers(BEFORE, shared=False)
    hearers.look([Heard("a", 200, 5, 0), Heard("b", 67, 0, 0)])
    assert (hearers.waiting(100), hearers.unhandled(100)) == (40, 40)


def test_agents_are_behind_by_their_own_rate() -> None:
    hearers = Hearers([Heard("a", 0, 0, 0)], shared=True)
    hearers.look([Heard("a", 200, 0, 0)])
    assert hearers.behind_s(800, 2.0) == 6.0


def test_a_silent_node_keeps_its_last_counts() -> None:
    hearers = Hearers(BEFORE, shared=True)
    hearers.look([Heard("a", 110, 5, 0), Heard("b", 27, 0, 0)])
    hearers.look([Heard("a", 150, 5, 0)])
    assert (hearers.waiting(100), hearers.silent) == (30, ["b"])


def test_a_node_that_has_started_again_counts_from_zero() -> None:
    hearers = Hearers(BEFORE[:1], shared=True)
    hearers.look([Heard("a", 30, 0, 0)])
    assert hearers.unhandled(100) == 70


def test_without_statistics_nothing_is_known_to_be_missing() -> None:
    hearers = Hearers([], shared=False)
    hearers.look([])
    assert (hearers.waiting(100), hearers.unhandled(100), hearers.behind_s(100, 1.0)) == (0, 0, 0.0)
