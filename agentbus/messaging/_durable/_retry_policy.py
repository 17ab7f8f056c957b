"""Counts the attempts at a durable event, and decides whether to retry it. Does no I/O.

JetStream counts deliveries, but an event that only waited in a process that died was delivered and never tried. So
attempts are counted here, and are stored from the second delivery on (`_delivery_attempt_store`). JetStream's
``MaxDeliver`` is not used. It would silently stop the deliveries, and an event that kills the process each time would
be lost without a dead letter.

An attempt is charged against the limit if its process died or its handler has a bug. An attempt that failed for an
external reason, such as an unavailable database, is not charged. It is repeated until `PATIENCE_S` after the first
attempt.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from struct import Struct, error

from ..._support._failure_classification import classify, is_fatal
from ...errors import StorageFailed

PATIENCE_S = 86400.0
"""Seconds after the first attempt during which external failures are retried."""
_VERSION = b"\x01"
_ENTRY = Struct(">Q8sIId")

Event = tuple[int, bytes]
"""Identifies a stored event by its sequence number and an 8-byte digest. The digest is needed because a recreated
stream counts from 1 again."""


@dataclass(frozen=True, slots=True)
class Attempts:
    """The attempts at one event.

    Attributes:
        begun: How often a handler was started.
        charged: How many of those attempts count against the limit. The running one counts until its outcome is known.
        first_s: When the first attempt started or the event was first postponed, in seconds since 1970.
        cancelled: Whether healing has cancelled a handler. Only entities store this field.
    """

    begun: int = 0
    charged: int = 0
    first_s: float = 0.0
    cancelled: bool = False

    def next(self, now_s: float) -> Attempts:
        """Return a copy with one more attempt, which starts now."""
        return Attempts(self.begun + 1, self.charged + 1, (self.begun and self.first_s) or now_s, self.cancelled)

    def excused(self) -> Attempts:
        """Return a copy in which the current attempt is not charged."""
        return replace(self, charged=self.charged - 1)

    def patient(self, now_s: float) -> bool:
        """Return whether there is still time to wait for an external failure to end."""
        return not self.first_s or now_s - self.first_s < PATIENCE_S


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """Limits the attempts of a behavior.

    Attributes:
        limit: The maximum number of charged attempts.
        exact: Whether every attempt is charged, whatever its outcome.
    """

    limit: int
    exact: bool

    def spent(self, attempts: Attempts) -> bool:
        """Return whether the limit is reached."""
        return attempts.charged >= self.limit

    def after(self, attempts: Attempts, failure: Exception, now_s: float) -> Attempts | None:
        """Return the attempts to store after a failure, or None if the event must not be retried."""
        if is_fatal(failure):
            return None
        if not self.exact and classify(failure).wait_out:
            return attempts.excused() if attempts.patient(now_s) else None
        return None if self.spent(attempts) else attempts


def encode_page(page: dict[Event, Attempts]) -> bytes:
    """Serialize a page of attempts for the stream."""
    entries = (_ENTRY.pack(*event, known.begun, known.charged, known.first_s) for event, known in page.items())
    return b"".join((_VERSION, *entries))


def decode_page(kept: bytes) -> dict[Event, Attempts]:
    """Parse the result of `encode_page`. Raises `StorageFailed` for any other bytes."""
    if kept[:1] != _VERSION:
        raise StorageFailed("the record of attempts at durable events has an unknown version. Update this node.")
    try:
        return {
            (sequence, mark): Attempts(begun, charged, first_s)
            for sequence, mark, begun, charged, first_s in _ENTRY.iter_unpack(kept[1:])
        }
    except error:
        raise StorageFailed("the record of attempts at durable events is incomplete") from None
