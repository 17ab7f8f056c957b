"""What a test is held to: read as people write it, or refused with what to write."""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf

import pytest

from agentbus.load._pass_fail_thresholds import read_condition, read_limit


@dataclass
class Found:
    rate: float = 480.0
    errors: float = 0.02
    backlog: int = 12
    broker_only: bool = False
    latencies: dict[float, float] = field(default_factory=lambda: {50.0: 0.01, 99.0: 0.06, 99.9: inf, 100.0: inf})

    def at(self, percentile: float) -> float:
        return self.latencies[percentile]


@pytest.mark.parametrize(
    ("text", "holds", "told"),
    [
        ("p99>50ms", True, "p99 is 60.0 ms"),
        ("p99 > 0.06s", False, "p99 is 60.0 ms"),
        ("p50<=10ms", True, "p50 is 10.0 ms"),
        ("p99.9>1m", True, "p99.9 is unbounded, because messages failed"),
        ("max>=1s", True, "max is unbounded, because messages failed"),
        ("errors>1%", True, "errors are 2.00%"),
        ("errors>0", True, "errors are 2.00%"),
        ("rate<500/s", True, "rate is 480.0/s"),
        ("backlog>11", True, "backlog reached 12"),
        ("backlog>12", False, "backlog reached 12"),
        ("rate<480", False, "rate is 480.0/s"),
    ],
)
def test_a_condition_is_read_and_judged(text: str, holds: bool, told: str) -> None:
    condition = read_condition(text)
    assert condition.holds(Found()) is holds
    assert condition.told(Found()) == told


@pytest.mark.parametrize("text", ["p99=50ms", "p99<=50ms", "p99<50ms", " p99 == 0.05s "])
def test_a_limit_is_the_greatest_latency_that_is_allowed(text: str) -> None:
    limit = read_limit(text)
    assert (limit.percentile, limit.value) == (99.0, 0.05)
    assert not limit.holds(Found())


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        ("p99>50", "write 50ms or 50s"),
        ("p99>5%", "write 5ms or 5s"),
        ("p0>5ms", "as p99.9"),
        ("p100>5ms", "the greatest latency is max"),
        ("errors>1", "Write errors>1%"),
        ("backlog>2s", "a number of events"),
        ("rate<5ms", "Write, for example, rate<480"),
        ("p99=50ms", "Write p99>50ms"),
        ("latency>5ms", "Write p99>50ms"),
        ("", "between quotes"),
    ],
)
def test_a_wrong_condition_is_refused_with_what_to_write(text: str, remedy: str) -> None:
    with pytest.raises(ValueError, match=r"[Ww]rite|as") as refused:
        read_condition(text)
    assert remedy in str(refused.value)


@pytest.mark.parametrize("text", ["p99>50ms", "errors=1%", "rate=5", "backlog=5", "fast"])
def test_a_wrong_limit_is_refused_with_what_to_write(text: str) -> None:
    with pytest.raises(ValueError, match="as p99=50ms"):
        read_limit(text)


@pytest.mark.parametrize(
    ("text", "fails"), [("rate<1", True), ("errors>9%", True), ("backlog>99", True), ("p50>1s", False)]
)
def test_a_condition_on_the_agents_fails_without_their_statistics(text: str, fails: bool) -> None:
    assert not read_condition(text).fails(Found())
    assert read_condition(text).fails(Found(broker_only=True)) is fails
