"""Finds out how long an HTTP server has asked its client to wait (RFC 9110, section 10.2.3). Does no I/O.

The code that retries is often far from the HTTP call. This module therefore also searches the causes of an error and
the members of an exception group, and an error reply carries the delay to the caller. Each retry loop applies its own
upper limit.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from math import ceil
from typing import cast

from ..errors import AgentBusError, AllFailed, TooFewReplies
from ._error_attributes import error_attribute
from ._http_errors import http_failure_of

_LONGEST_S = 86400
"""The maximum delay. Work is retried for at most a day during an outage."""
_ATTRIBUTE = "__agentbus_retry_after__"


@dataclass(frozen=True, slots=True)
class RetryAfter:
    """The two forms of the header. A date remains a date, so that only the code that waits needs a clock.

    Attributes:
        delay_s: The seconds to wait, or 0.
        until_s: The end of the wait in seconds since 1970, or 0.
    """

    delay_s: int = 0
    until_s: int = 0

    def wait_s(self, now_s: float) -> float:
        """Return the seconds to wait. `now_s` is the time in seconds since 1970."""
        return min(_LONGEST_S, max(self.delay_s, self.until_s - now_s))

    def attach_to(self, error: AgentBusError) -> None:
        """Store the wait in an error that replaces the original error without having it as its cause."""
        if self.delay_s or self.until_s:
            setattr(error, _ATTRIBUTE, self)


def retry_after_of(error: BaseException) -> RetryAfter:
    """Return the longest wait that the outages behind an error ask for."""
    waits = [_own_wait(each) for each in _underlying_errors(error)]
    return RetryAfter(max(wait.delay_s for wait in waits), max(wait.until_s for wait in waits))


def _underlying_errors(error: BaseException) -> Iterator[BaseException]:
    pending = [error]
    seen: set[int] = set()
    while pending:
        error = pending.pop()
        if id(error) in seen:
            continue
        seen.add(id(error))
        yield error
        if isinstance(error, AgentBusError) and not error.retryable:  # `raise Refused from ...` is a decision.
            continue
        if error.__cause__ is not None:
            pending.append(error.__cause__)
        if isinstance(error, TooFewReplies | AllFailed):
            pending.extend(error.failures.values())
        elif isinstance(error, BaseExceptionGroup):
            pending.extend(cast("BaseExceptionGroup[BaseException]", error).exceptions)


def _own_wait(error: BaseException) -> RetryAfter:
    if isinstance(error, AgentBusError):
        return error_attribute(error, _ATTRIBUTE, RetryAfter())
    response = http_failure_of(error)
    return _parse(response.retry_after.strip()) if response and response.is_outage else RetryAfter()


def _parse(header: str) -> RetryAfter:
    """Parse a number of seconds or a date. Any other value asks for no wait."""
    from email.utils import mktime_tz, parsedate_tz  # The import is slow, and most programs never need it.

    if re.fullmatch(r"[0-9]+(\.[0-9]+)?", header):
        return RetryAfter(delay_s=ceil(min(float(header), _LONGEST_S)))
    try:
        date = parsedate_tz(header)
        until_s = mktime_tz(date) if date else 0
    except IndexError, OverflowError, ValueError:
        return RetryAfter()
    return RetryAfter(until_s=until_s) if 0 < until_s < 2**64 else RetryAfter()  # An error reply has 64 bits for it.
