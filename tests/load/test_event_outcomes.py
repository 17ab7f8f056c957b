"""What became of events, by the statistics of those who hear them."""

from __future__ import annotations

from agentbus.load._event_outcomes import SubscriberCounts, SubscriberTracker

SHARING = [SubscriberCounts("a", "queue", 100, 5, 0, 5), SubscriberCounts("b", "queue", 7)]


def test_shared_events_are_added_up() -> None:
    hearers = SubscriberTracker(SHARING)
    assert hearers.look([SubscriberCounts("a", "queue", 130, 15, 0, 15), SubscriberCounts("b", "queue", 37, 0, 10, 10)])
    assert (hearers.waiting(100), hearers.open(100), hearers.unhandled(100), hearers.silent) == (20, 20, 40, [])


def test_an_event_counts_when_each_group_has_handled_it() -> None:
    hearers = SubscriberTracker([*SHARING, SubscriberCounts("c", "alone")])
    hearers.look(
        [
            SubscriberCounts("a", "queue", 150, 5, 0, 5),
            SubscriberCounts("b", "queue", 57),
            SubscriberCounts("c", "alone", 60, 40, 0, 40),
        ]
    )
    assert (hearers.open(100), hearers.unhandled(100)) == (0, 40)


def test_a_durable_event_is_open_after_a_failed_attempt() -> None:
    hearers = SubscriberTracker([SubscriberCounts("a", "clerks")])
    hearers.look([SubscriberCounts("a", "clerks", 32, 40)])
    assert (hearers.waiting(40), hearers.open(40)) == (0, 8)


def test_a_newcomer_helps_its_group_and_need_not_hear_all() -> None:
    hearers = SubscriberTracker([SubscriberCounts("a", "queue")])
    hearers.look(
        [SubscriberCounts("a", "queue", 70), SubscriberCounts("b", "queue", 30), SubscriberCounts("c", "alone", 60)]
    )
    assert hearers.unhandled(100) == 0


def test_agents_are_behind_by_their_own_rate() -> None:
    hearers = SubscriberTracker([SubscriberCounts("a", "a")])
    hearers.look([SubscriberCounts("a", "a", 200)])
    assert hearers.behind_s(800, 2.0) == 6.0


def test_a_silent_node_keeps_its_last_counts() -> None:
    hearers = SubscriberTracker(SHARING)
    hearers.look([SubscriberCounts("a", "queue", 150, 5, 0, 5), SubscriberCounts("b", "queue", 27)])
    assert not hearers.look([SubscriberCounts("a", "queue", 150, 5, 0, 5)])
    assert (hearers.open(100), hearers.silent) == (30, ["b"])


def test_a_node_that_has_started_again_counts_from_zero() -> None:
    hearers = SubscriberTracker(SHARING[:1])
    hearers.look([SubscriberCounts("a", "queue", 30)])
    assert hearers.unhandled(100) == 70


def test_without_statistics_nothing_is_known_to_be_missing() -> None:
    hearers = SubscriberTracker([])
    hearers.look([])
    assert (hearers.open(100), hearers.unhandled(100), hearers.behind_s(100, 1.0)) == (0, 0, 0.0)
