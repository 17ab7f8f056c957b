"""The charts of a load test: what a person must see in them."""

from __future__ import annotations

import re

from agentbus.load._chart import over_time
from agentbus.load._latency_timeline import LatencyTimeline


def drawn(seconds: dict[int, int]) -> str:
    """A test with so many messages due in each second; below 0, that many failed."""
    timeline = LatencyTimeline()
    for second, count in seconds.items():
        for _ in range(abs(count)):
            if count > 0:
                timeline.add(second + 0.5, 0.01)
            else:
                timeline.fail(second + 0.5)
    return over_time(timeline.moments())


def test_latencies_have_a_gap_where_nothing_was_answered() -> None:
    lines = re.findall(r'points="([^"]+)"', drawn({0: 5, 1: 5, 2: -5, 3: -5, 4: 5}))
    assert len(lines) == 4  # two before the gap, and two after it
    assert [len(line.split()) for line in lines] == [2, 2, 2, 2]


def test_a_ramp_shows_its_rate_below_the_time() -> None:
    assert re.findall(r">([^<]+ s|[^<]+/s)<", drawn({0: 10, 1: 20, 2: 30})) == [
        "0 s", "10/s", "1 s", "20/s", "2 s", "30/s",
    ]  # fmt: skip


def test_a_long_test_has_few_labels() -> None:
    assert drawn(dict.fromkeys(range(100), 1)).count("/s<") == 7


def test_a_test_without_an_answer_has_no_latencies_to_draw() -> None:
    assert drawn({0: -5}) == drawn({}) == ""
