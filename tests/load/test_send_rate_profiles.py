"""Rates: what people write, and when each message is due."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agentbus.load._send_rate_profiles import SendRate, read_rate, steady


@pytest.mark.parametrize(
    ("text", "rate"),
    [
        ("500", (500, 500)),
        ("2k", (2000, 2000)),
        ("0.5/s", (0.5, 0.5)),
        ("100..5000", (100, 5000)),
        ("5K..0", (5000, 0)),
        ("max", None),
    ],
)
def test_a_rate_is_read(text: str, rate: tuple[float, float] | None) -> None:
    assert read_rate(text) == rate


@pytest.mark.parametrize("text", ["", "0", "-5", "fast", "1..2..3", "0..0", "nan", "1e3"])
def test_what_is_no_rate_is_refused_with_what_to_write(text: str) -> None:
    with pytest.raises(ValueError, match="Write messages per second"):
        read_rate(text)


def test_a_steady_rate_spaces_messages_evenly() -> None:
    rate = steady(200.0, 3.0)
    assert rate.due == 600
    assert [rate.when_s(number) for number in (0, 1, 200)] == pytest.approx([0.0, 0.005, 1.0])


def test_a_ramp_sends_as_many_as_its_mean_rate() -> None:
    ramp = SendRate(100.0, 300.0, 10.0)
    assert ramp.due == 2000
    assert ramp.when_s(2000) == pytest.approx(10.0)
    assert ramp.at(5.0) == 200.0
    halfway = next(number for number in range(2000) if ramp.when_s(number) >= 5.0)
    assert halfway == 750


@given(st.floats(0, 1e4), st.floats(0, 1e4), st.floats(0.1, 1e4), st.floats(0, 1), st.floats(0, 1))
def test_later_messages_are_never_due_earlier(
    first: float, last: float, duration_s: float, one: float, other: float
) -> None:
    rate = SendRate(first + 0.1, last, duration_s)
    earlier, later = sorted(int(share * (rate.due - 1)) for share in (one, other))
    assert 0 <= rate.when_s(earlier) <= rate.when_s(later) <= duration_s * 1.000001
