"""Latencies by the second."""

from __future__ import annotations

import pytest

from agentbus.load._latency_timeline import LatencyTimeline


def test_a_second_has_its_own_percentiles() -> None:
    timeline = LatencyTimeline()
    for number in range(100):
        timeline.add(0.5, 0.01 if number < 98 else 0.5)
    timeline.add(2.9, 0.2)
    timeline.fail(2.1)
    first, second, third = timeline.moments()
    assert (first.answered, first.failed) == (100, 0)
    assert first.middle_s == pytest.approx(0.01, rel=0.05)
    assert first.high_s == pytest.approx(0.5, rel=0.05)
    assert (second.answered, second.high_s) == (0, 0.0)
    assert (third.answered, third.failed) == (1, 1)


def test_a_long_test_is_shown_in_fewer_steps() -> None:
    timeline = LatencyTimeline()
    for second in range(1000):
        timeline.add(second + 0.5, 0.001)
    moments = timeline.moments(300)
    assert len(moments) == 250
    assert {moment.seconds for moment in moments} == {4}
    assert {moment.answered for moment in moments} == {1.0}


def test_nothing_was_sent() -> None:
    assert LatencyTimeline().moments() == []


def test_a_queue_that_grows_is_seen_in_the_last_quarter() -> None:
    timeline = LatencyTimeline()
    for second in range(8):
        timeline.add(second + 0.5, 0.01 * 2**second)
    first_s, last_s = timeline.quarters()
    assert first_s == pytest.approx(0.015, rel=0.05)
    assert last_s == pytest.approx(0.96, rel=0.05)
    assert LatencyTimeline().quarters() == (0.0, 0.0)


def test_the_last_second_counts_for_as_long_as_it_lasted() -> None:
    timeline = LatencyTimeline()
    for number in range(150):
        timeline.add(number / 100, 0.01)
    assert [moment.answered for moment in timeline.moments(until_s=1.5)] == [100, 100]
