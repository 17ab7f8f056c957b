"""What counts as an attempt at a durable event, and how long attempts go on."""

from __future__ import annotations

import pytest

from agentbus.errors import (
    Busy,
    Closed,
    Conflict,
    DeadlineExceeded,
    HandlerFailed,
    NotConnected,
    Refused,
    StorageFailed,
)
from agentbus.messaging._durable._retry_policy import (
    PATIENCE_S,
    Attempts,
    RetryPolicy,
    decode_page,
    encode_page,
)

NOW = 1_800_000_000.0
BY_DEFAULT, EXACTLY_TWO = RetryPolicy(5, exact=False), RetryPolicy(2, exact=True)


def caused(by: Exception) -> Exception:
    error = RuntimeError("the driver's own error")
    error.__cause__ = by
    return error


@pytest.mark.parametrize(
    ("failure", "external"),
    [
        (ConnectionRefusedError(), True),
        (TimeoutError(), True),
        (NotConnected(), True),
        (Busy(), True),
        (DeadlineExceeded(), True),
        (Closed(), True),
        (caused(ConnectionResetError()), True),
        (ExceptionGroup("", [OSError(), Busy()]), True),
        (ExceptionGroup("", [OSError(), ValueError()]), False),
        (caused(KeyError("x")), False),
        (ValueError(), False),
        (HandlerFailed(), False),
        (Refused(), False),
        (Conflict(), False),
    ],
    ids=lambda value: type(value).__name__,
)
def test_what_has_an_external_cause(failure: Exception, external: bool) -> None:
    last = Attempts(begun=5, charged=5, first_s=NOW)
    assert BY_DEFAULT.after(last, failure, NOW) == (last.excused() if external else None)


def test_a_defect_is_tried_five_times() -> None:
    attempts, tries = Attempts(), 0
    while attempts is not None and not BY_DEFAULT.spent(attempts):
        tries += 1
        attempts = BY_DEFAULT.after(attempts.next(NOW), ValueError(), NOW)
    assert (attempts, tries) == (None, 5)


def test_an_outage_is_waited_out_for_a_day() -> None:
    attempts, now, tries = Attempts(), NOW, 0
    while attempts is not None:
        tries += 1
        attempts = BY_DEFAULT.after(attempts.next(now), ConnectionError(), now)
        now += 600.0
    assert now - NOW == PATIENCE_S + 600.0
    assert tries == 145


def test_defects_count_among_failures_of_other_causes() -> None:
    attempts = Attempts()
    for failure in (OSError(), ValueError(), OSError(), ValueError(), ValueError(), OSError(), ValueError()):
        found = BY_DEFAULT.after(attempts.next(NOW), failure, NOW)
        assert found is not None
        attempts = found
    assert (attempts.begun, attempts.charged) == (7, 4)
    assert BY_DEFAULT.after(attempts.next(NOW), ValueError(), NOW) is None


def test_a_number_that_was_asked_for_is_exact() -> None:
    first = EXACTLY_TWO.after(Attempts().next(NOW), ConnectionError(), NOW)
    assert first == Attempts(1, 1, NOW)
    assert EXACTLY_TWO.after(first.next(NOW), ConnectionError(), NOW) is None


def test_an_attempt_whose_process_died_is_charged() -> None:
    died = Attempts()
    for _ in range(5):
        assert not BY_DEFAULT.spent(died)
        died = died.next(NOW)
    assert BY_DEFAULT.spent(died)


def test_pages_come_back_as_they_were_kept() -> None:
    page = {(7, b"12345678"): Attempts(3, 1, NOW), (2**63, b"abcdefgh"): Attempts()}
    kept = encode_page(page)
    assert decode_page(kept) == page
    assert decode_page(encode_page({})) == {}
    for broken in (b"", b"\x02", kept[:-1], kept + b"\x00"):
        with pytest.raises(StorageFailed):
            decode_page(broken)
