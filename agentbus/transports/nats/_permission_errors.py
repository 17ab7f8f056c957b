"""Turns the broker's permission violations into errors for the callers that caused them.

A server reports a rejected message or subscription only with an ``-ERR`` line, so a requester would wait until its
deadline. This module answers the request locally with `Unauthorized`, using the error headers of plain NATS clients. A
rejected subscription makes the next `flush` raise.

Memory is bounded, because only the newest `REPLIES` requests of the newest `SUBJECTS` subjects are tracked.
"""

from __future__ import annotations

import re
from collections import OrderedDict, deque
from collections.abc import Callable
from time import monotonic

from ..._support._subjects import matches
from ...errors import Unauthorized
from .._interface import Denial
from ._protocol_parser import ParserSubscription
from ._subscriptions import SubscriptionRegistry

SUBJECTS = 1024
REPLIES = 64
REFUSED = 64
DENIAL_S = 60.0
"""Seconds after a request in which its denial can arrive. A slower connection has been given up long before."""
ERROR = "Agentbus-Error"

_VIOLATION = re.compile(r"permissions violation for (publish|subscription) to \"([^\"]*)\"", re.IGNORECASE)


class PermissionErrorTracker:
    """Matches the permission violations of one transport to its recent requests and subscriptions.

    Args:
        interests: The transport's subscriptions.
        failed: Called when a receiver raises an exception.

    Attributes:
        denied: The subjects of the latest messages that the broker has rejected.
    """

    __slots__ = ("_asked", "_asked_s", "_failed", "_interests", "_refused", "denied")

    def __init__(
        self, interests: SubscriptionRegistry, failed: Callable[[ParserSubscription, Exception], None]
    ) -> None:
        self._interests = interests
        self._failed = failed
        self._asked: OrderedDict[str, deque[str]] = OrderedDict()
        self._asked_s: dict[str, float] = {}
        self._refused: deque[str] = deque(maxlen=REFUSED)
        self.denied: deque[str] = deque(maxlen=SUBJECTS)

    def asked(self, subject: str, reply: str) -> None:
        """Record a request to `subject` that expects a reply on `reply`."""
        replies, now = self._asked.get(subject), monotonic()
        self._asked_s[subject] = now
        if replies is None:
            replies = self._asked[subject] = deque(maxlen=REPLIES)
            # Each key of a bucket has its own subject, so most subjects are never used again.
            while len(self._asked) > SUBJECTS or self._asked_s[next(iter(self._asked))] < now - DENIAL_S:
                del self._asked_s[self._asked.popitem(last=False)[0]]
        self._asked.move_to_end(subject)
        replies.append(reply)

    def awaits(self, text: str) -> bool:
        """Return whether an ``-ERR`` line denies a recorded request."""
        found = _VIOLATION.search(text)
        return found is not None and found[2] in self._asked

    def said(self, text: str) -> None:
        """Handle an ``-ERR`` line from the server."""
        found = _VIOLATION.search(text)
        if found is None:
            return
        kind, subject = found[1].lower(), found[2]
        if kind == "subscription":
            self._refused.append(subject)
            return
        if subject not in self.denied:
            self.denied.append(subject)
        error_text = f"this identity may not send to {subject!r}: its role does not allow it."
        if not subject.startswith("$SRV."):
            error_text += (
                " To use a bucket, a sharded job or an escrow ledger, declare it by passing --bucket NAME=KEYS, --job "
                "or --escrow to agentbus realm change. For a job, also pass --job to agentbus identity enroll."
            )
        headers = Denial(
            {
                "Status": "401",
                ERROR: Unauthorized.__name__,
                "Nats-Service-Error": error_text,
                "Nats-Service-Error-Code": str(Unauthorized.code),
            }
        )
        self._asked_s.pop(subject, None)
        for reply in self._asked.pop(subject, ()):
            self._answer(reply, headers)

    def _answer(self, reply: str, headers: Denial) -> None:
        """Deliver the denial to the waiting caller as a reply."""
        for interest in list(self._interests.table.values()):
            if matches(interest.subject, reply):
                try:
                    interest.receiver(reply, b"", "", headers)
                except Exception as error:
                    self._failed(interest, error)

    def check(self) -> None:
        """Raise `Unauthorized` if any subscriptions were rejected since the last call."""
        if self._refused:
            refused = sorted(set(self._refused))
            self._refused.clear()
            named = ", ".join(map(repr, refused))
            raise Unauthorized(
                f"this identity may not listen to {named}: its role, or the names it may host, do not allow it"
            )
