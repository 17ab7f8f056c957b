"""Attempts at a durable event: how many handlers have begun, and when one more is due. Pure.

JetStream counts deliveries. An event that merely waited in a process that died has been delivered, and not tried. So
the attempts are counted here, and are kept in pages (`attempt_log`) from the second delivery on. JetStream's own limit,
``MaxDeliver``, is not used: beyond it JetStream delivers no more, and an event whose handler kills its process each
time would be lost without a dead letter.

An attempt whose process died, or that ended with a defect, is charged. One that failed with an external cause, such as
an unavailable database, is not: it is repeated until `PATIENCE_S` after the first attempt.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from struct import Struct, error
from typing import cast

from ..errors import AgentBusError, Closed, StorageFailed

PATIENCE_S = 86400.0
"""Seconds after the first attempt in which failures with an external cause lead to another one."""
_VERSION = b"\x01"
_ENTRY = Struct(">Q8sIId")

Event = tuple[int, bytes]
"""A stored event: its number in the stream, and 8 bytes made of its contents, as a stream that is made anew counts from
1 again."""


@dataclass(frozen=True, slots=True)
class Attempts:
    """The attempts at one event.

    Attributes:
        begun: handlers that have begun.
        charged: of these, those that count towards the limit; the present one does until its end is known.
        first_s: when the first began, or when the event was first put off: seconds since 1970.
    """

    begun: int = 0
    charged: int = 0
    first_s: float = 0.0

    def next(self, now_s: float) -> Attempts:
        """With one more that begins now."""
        return Attempts(self.begun + 1, self.charged + 1, self.first_s or now_s)

    def excused(self) -> Attempts:
        """The present one is not charged."""
        return replace(self, charged=self.charged - 1)

    def patient(self, now_s: float) -> bool:
        """Whether there is still time to wait for an external cause to end."""
        return not self.first_s or now_s - self.first_s < PATIENCE_S


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """How many attempts a behavior makes.

    Attributes:
        limit: attempts that are charged at most.
        exact: charge every attempt, whatever its end.
    """

    limit: int
    exact: bool

    def spent(self, attempts: Attempts) -> bool:
        """Whether no further attempt may begin."""
        return attempts.charged >= self.limit

    def after(self, attempts: Attempts, failure: Exception, now_s: float) -> Attempts | None:
        """The attempts to store after a failure; None if there is no further attempt."""
        if not self.exact and is_external(failure):
            return attempts.excused() if attempts.patient(now_s) else None
        return None if self.spent(attempts) else attempts


def is_external(failure: BaseException) -> bool:
    """Whether an unavailable service, and not the event or its handler, explains a failure: an `OSError`, a
    `TimeoutError`, an error of agentbus's own that says that a retry helps, or what was raised ``from`` one of them."""
    if isinstance(failure, BaseExceptionGroup):
        return all(is_external(one) for one in cast("BaseExceptionGroup[BaseException]", failure).exceptions)
    if isinstance(failure, AgentBusError):
        return failure.retryable or isinstance(failure, Closed)
    if isinstance(failure, OSError):  # TimeoutError is one
        return True
    return failure.__cause__ is not None and is_external(failure.__cause__)


def encode_page(page: dict[Event, Attempts]) -> bytes:
    """As a page is kept."""
    entries = (_ENTRY.pack(*event, known.begun, known.charged, known.first_s) for event, known in page.items())
    return b"".join((_VERSION, *entries))


def decode_page(kept: bytes) -> dict[Event, Attempts]:
    """The reverse of `encode_page`. Raises `StorageFailed` for other bytes."""
    if kept[:1] != _VERSION:
        raise StorageFailed("the record of attempts at durable events is of another version: update this node")
    try:
        return {
            (sequence, mark): Attempts(begun, charged, first_s)
            for sequence, mark, begun, charged, first_s in _ENTRY.iter_unpack(kept[1:])
        }
    except error:
        raise StorageFailed("the record of attempts at durable events is incomplete") from None
