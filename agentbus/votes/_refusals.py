"""The reasons for which a proposal or a vote is refused. The clerk sends the reason in `ClerkReply.refusal`."""

from __future__ import annotations

from typing import Literal

from ..errors import Refused

RefusalReason = Literal[
    "id used",
    "earlier key",
    "too many",
    "expired",
    "too large",
    "bad charter",
    "clerk full",
    "bad request",
    "clerk lacks charter",
    "too late",
    "already voted",
    "no proposal",
]


def refused(reason: RefusalReason, text: str) -> Refused:
    return refusal_from(reason, text)


def refusal_from(reason: str, text: str) -> Refused:
    """Return the error for a reason that a clerk has sent."""
    error = Refused(text)
    error.reason, error.retryable = reason, reason in ("too many", "expired")
    return error
