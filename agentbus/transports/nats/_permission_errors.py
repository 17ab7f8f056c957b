"""Reports operations that the broker forbids to their callers.

A server only reports that it has refused a message or a subscription, so the requester would wait until its deadline.
Here the refusal becomes an answer to the request: the error `Unauthorized`, in the headers of foreign agents' errors. A
refused subscription becomes an error of the next `flush`.

Invariant: the memory is bounded: the newest `REPLIES` requests of the newest `SUBJECTS` subjects.
"""

from __future__ import annotations

import re
from collections import OrderedDict, deque
from collections.abc import Callable

from ..._subjects import matches
from ...errors import Unauthorized
from .._interface import Denial
from ._protocol import Interest
from ._subscriptions import Interests

SUBJECTS = 1024
REPLIES = 64
REFUSED = 64
ERROR = "Agentbus-Error"

_SAID = re.compile(r"permissions violation for (publish|subscription) to \"([^\"]*)\"", re.IGNORECASE)


class Denials:
    """Of one transport.

    Args:
        interests: the transport's subscriptions.
        failed: told of a receiver that raised.
    """

    __slots__ = ("_asked", "_failed", "_interests", "_refused")

    def __init__(self, interests: Interests, failed: Callable[[Interest, Exception], None]) -> None:
        self._interests = interests
        self._failed = failed
        self._asked: OrderedDict[str, deque[str]] = OrderedDict()
        self._refused: deque[str] = deque(maxlen=REFUSED)

    def asked(self, subject: str, reply: str) -> None:
        """Something was sent to `subject`, and an answer is wanted at `reply`."""
        replies = self._asked.get(subject)
        if replies is None:
            replies = self._asked[subject] = deque(maxlen=REPLIES)
            if len(self._asked) > SUBJECTS:
                self._asked.popitem(last=False)
        replies.append(reply)

    def said(self, text: str) -> None:
        """The server complained."""
        found = _SAID.search(text)
        if found is None:
            return
        kind, subject = found[1].lower(), found[2]
        if kind == "subscription":
            self._refused.append(subject)
            return
        told = (
            f"this identity may not send to {subject!r}: its role does not allow it (a realm of an older version gets "
            "new permissions by agentbus realm push)"
        )
        headers = Denial(
            {
                "Status": "401",
                ERROR: Unauthorized.__name__,
                "Nats-Service-Error": told,
                "Nats-Service-Error-Code": str(Unauthorized.code),
            }
        )
        for reply in self._asked.pop(subject, ()):
            self._answer(reply, headers)

    def _answer(self, reply: str, headers: Denial) -> None:
        """Passes the refusal to the waiting caller, as an answer."""
        for interest in list(self._interests.table.values()):
            if matches(interest.subject, reply):
                try:
                    interest.receiver(reply, b"", "", headers)
                except Exception as error:
                    self._failed(interest, error)

    def check(self) -> None:
        """Raises `Unauthorized` for the subscriptions that were refused since it was last called."""
        if self._refused:
            refused = sorted(set(self._refused))
            self._refused.clear()
            named = ", ".join(map(repr, refused))
            raise Unauthorized(
                f"this identity may not listen to {named}: its role, or the names it may host, do not allow it"
            )
