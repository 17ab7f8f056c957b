"""A record keeps a large message only if it holds the current time, and finds that out without a check per value."""

from datetime import UTC, datetime
from math import inf, nan

import pytest

from agentbus import Message, Time
from agentbus.agents._repetition import _comparison
from agentbus.agents._repetition._comparison import TOLERANCE_S, WHOLE_BYTES, payload_digest, recorded_payload
from agentbus.agents._repetition._model import Period

NOW_S = 1_800_000_000
PERIOD = Period(NOW_S, NOW_S + 5)
MANY = range(500)


class Line(Message, package="payloads"):
    name: str = ""
    number: int = 0
    at: Time | None = None


class Report(Message, package="payloads"):
    padding: bytes = b""
    number: float = 0.0
    floats: list[float]
    integers: list[int]
    times: list[Time]
    words: list[str]
    counts: dict[str, int]
    lines: list[Line]
    by_name: dict[str, Line]


def moment(seconds):
    return datetime.fromtimestamp(seconds, UTC)


PLACES = {
    "number": lambda seconds: seconds,
    "floats": lambda seconds: [nan, inf, -inf, 0.5, seconds],
    "integers": lambda seconds: [*(10**15 + each for each in MANY), int(seconds * 10**6), 2**62],
    "times": lambda seconds: [*map(moment, MANY), moment(seconds)],
    "counts": lambda seconds: {f"k{each}": each for each in MANY} | {"at_ns": int(seconds * 10**9)},
    "lines": lambda seconds: [*(Line(number=10**9 + each) for each in MANY), Line(number=int(seconds * 1000))],
    "by_name": lambda seconds: {f"k{each}": Line(number=each) for each in MANY} | {"x": Line(at=moment(seconds))},
}


def is_kept(**fields):
    report = Report(padding=bytes(WHOLE_BYTES), **fields)
    payload = report.SerializeToString()
    recorded = recorded_payload(report, payload, PERIOD)
    assert recorded in (payload, payload_digest(payload))
    return recorded == payload


@pytest.mark.parametrize("place", PLACES)
def test_large_message_is_kept_only_with_the_current_time(place):
    offsets_s = -2 * TOLERANCE_S, -TOLERANCE_S, 2, 5 + TOLERANCE_S, 5 + 2 * TOLERANCE_S
    kept = [is_kept(**{place: PLACES[place](NOW_S + offset_s)}) for offset_s in offsets_s]
    assert kept == [False, True, True, True, False]


def test_number_of_checks_does_not_grow_with_the_message(monkeypatch):
    checked, check = [], _comparison.is_current_time

    def record(value, period):
        checked.append(value)
        return check(value, period)

    monkeypatch.setattr(_comparison, "is_current_time", record)
    assert not is_kept(words=[str(NOW_S)] * 500, **{name: make(NOW_S - 60) for name, make in PLACES.items()})
    assert len(checked) <= 4
