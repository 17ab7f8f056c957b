"""What became of events, by the statistics of those who hear them."""

from __future__ import annotations

from agentbus.load._event_outcomes import SubscriberCounts, SubscriberSample, SubscriberTracker

SHARING = [SubscriberCounts("a", "queue", 100, 5, 0, 5), SubscriberCounts("b", "queue", 7)]


def poll(tracker: SubscriberTracker, replies: list[SubscriberCounts], at_s: float = 0.0, sent: int = 0) -> bool:
    return tracker.update([SubscriberSample(counts, at_s, sent) for counts in replies], sent)


def test_shared_events_are_added_up() -> None:
    hearers = SubscriberTracker(SHARING)
    assert poll(
        hearers, [SubscriberCounts("a", "queue", 130, 15, 0, 15), SubscriberCounts("b", "queue", 37, 0, 10, 10)]
    )
    assert (hearers.waiting(100), hearers.open(100), hearers.unhandled(100), hearers.silent) == (20, 20, 40, [])


def test_an_event_counts_when_each_group_has_handled_it() -> None:
    hearers = SubscriberTracker([*SHARING, SubscriberCounts("c", "alone")])
    poll(
        hearers,
        [
            SubscriberCounts("a", "queue", 150, 5, 0, 5),
            SubscriberCounts("b", "queue", 57),
            SubscriberCounts("c", "alone", 60, 40, 0, 40),
        ],
    )
    assert (hearers.open(100), hearers.unhandled(100)) == (0, 40)


def test_a_durable_event_is_open_after_a_failed_attempt() -> None:
    hearers = SubscriberTracker([SubscriberCounts("a", "clerks")])
    poll(hearers, [SubscriberCounts("a", "clerks", 32, 40)])
    assert (hearers.waiting(40), hearers.open(40)) == (0, 8)


def test_a_newcomer_helps_its_group_and_need_not_hear_all() -> None:
    hearers = SubscriberTracker([SubscriberCounts("a", "queue")])
    poll(
        hearers,
        [SubscriberCounts("a", "queue", 70), SubscriberCounts("b", "queue", 30), SubscriberCounts("c", "alone", 60)],
    )
    assert hearers.unhandled(100) == 0


def test_agents_are_behind_by_their_own_rate() -> None:
    hearers = SubscriberTracker([SubscriberCounts("a", "a")])
    poll(hearers, [SubscriberCounts("a", "a", 200)])
    assert hearers.behind_s(800, 2.0) == 6.0


def test_a_silent_node_keeps_its_last_counts() -> None:
    hearers = SubscriberTracker(SHARING)
    poll(hearers, [SubscriberCounts("a", "queue", 150, 5, 0, 5), SubscriberCounts("b", "queue", 27)])
    assert not poll(hearers, [SubscriberCounts("a", "queue", 150, 5, 0, 5)])
    assert (hearers.open(100), hearers.silent) == (30, ["b"])


def test_a_node_that_has_started_again_counts_from_zero() -> None:
    hearers = SubscriberTracker(SHARING[:1])
    poll(hearers, [SubscriberCounts("a", "queue", 30)])
    assert hearers.unhandled(100) == 70


def test_without_statistics_nothing_is_known_to_be_missing() -> None:
    hearers = SubscriberTracker([])
    poll(hearers, [])
    assert (hearers.open(100), hearers.unhandled(100), hearers.behind_s(100, 1.0)) == (0, 0, 0.0)


def test_the_slowest_group_sets_the_handling_time_and_the_backlog() -> None:
    tracker = SubscriberTracker([SubscriberCounts("a", "late"), SubscriberCounts("b", "slow")])
    for second in range(30):
        sent, late, slow = (max(0, min(40, count)) for count in (8 * second, 8 * (second - 2), 2 * (second - 1)))
        poll(tracker, [SubscriberCounts("a", "late", late), SubscriberCounts("b", "slow", slow)], second, sent)
    assert (tracker.handling_s, tracker.backlog) == (20, 32)


def test_the_backlog_remembers_a_stall() -> None:
    tracker = SubscriberTracker([SubscriberCounts("a", "a")])
    poll(tracker, [SubscriberCounts("a", "a", 10)], 1, 10)
    poll(tracker, [], 6, 60)
    poll(tracker, [SubscriberCounts("a", "a", 100)], 10, 100)
    assert (tracker.handling_s, tracker.backlog) == (10, 50)


def test_a_replaced_process_keeps_its_handled_events() -> None:
    tracker = SubscriberTracker([SubscriberCounts("a", "a", 5, instance="old")])
    poll(tracker, [SubscriberCounts("a", "a", 45, instance="old")])
    poll(tracker, [SubscriberCounts("a", "a", 60, instance="new")])
    assert (tracker.unhandled(100), tracker.silent) == (0, [])
