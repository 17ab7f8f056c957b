"""The values of `Retry-After`, and HTTP errors inside other errors."""

import pytest

from agentbus import errors
from agentbus._support._failure_classification import classify
from agentbus._support._retry_after import retry_after_of
from tests.support.failure_kinds import BUG, OUTAGE, REFUSAL, behind_request, http_error

NEW_YEAR_2030_S = 1893456000


def raised_from(error, cause):
    error.__cause__ = cause
    return error


def grouped(*members):
    return ExceptionGroup("tasks", members)


@pytest.mark.parametrize(
    ("header", "wait_s"),
    [
        (" 120 ", 120),
        ("1.5", 2),
        pytest.param("9" * 5000, 86400, id="huge"),
        ("Tue, 01 Jan 2030 00:01:30 GMT", 90),
        ("Tuesday, 01-Jan-30 00:01:30 GMT", 90),
        ("Tue Jan  1 00:01:30 2030", 90),
        ("Fri, 31 Dec 9999 00:00:00 GMT", 86400),
        ("Mon, 31 Dec 2029 00:00:00 GMT", 0),
        ("Mon, 01 Jan 1900 00:00:00 GMT", 0),
        ("Mon, 01 Jan 99999 00:00:00 GMT", 0),
        ("Tue, 01 Jan 2030 99999999999999999999:00:00 GMT", 0),
        *((garbage, 0) for garbage in ("", "-5", "soon", "nan", "inf", "²", "5, 5")),
    ],
)
def test_retry_after_values(header, wait_s):
    error = http_error(429, header)
    for each in (error, behind_request(behind_request(error))):
        assert retry_after_of(each).wait_s(NEW_YEAR_2030_S) == wait_s


@pytest.mark.parametrize(
    ("error", "kind", "wait_s"),
    [
        (raised_from(RuntimeError(), http_error(503, "7")), OUTAGE, 7),
        (raised_from(errors.Busy(), http_error(503, "7")), OUTAGE, 7),
        (raised_from(errors.Refused(), http_error(503, "7")), REFUSAL, 0),
        (raised_from(RuntimeError(), http_error(404)), BUG, 0),
        (raised_from(FileNotFoundError(), raised_from(KeyError(), http_error(404))), BUG, 0),
        (raised_from(OSError(), grouped(http_error(404), http_error(503))), BUG, 0),
        (raised_from(ConnectionError(), http_error(404)), OUTAGE, 0),
        (grouped(http_error(503, "7"), grouped(http_error(429, "9")), TimeoutError()), OUTAGE, 9),
        (grouped(http_error(503), http_error(404)), BUG, 0),
        (errors.TooFewReplies("", failures={"bank": behind_request(http_error(503, "7"))}), OUTAGE, 7),
    ],
)
def test_http_error_inside_another_error(error, kind, wait_s):
    for each in (error, behind_request(error)):
        assert classify(each).kind is kind
        assert classify(each).wait_out is (kind is OUTAGE)
        assert retry_after_of(each).wait_s(0.0) == wait_s


def test_retry_after_is_found_in_a_cycle_of_causes():
    error = http_error(503, "7")
    assert retry_after_of(raised_from(error, grouped(error))).wait_s(0.0) == 7
