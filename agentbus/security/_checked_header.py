"""What a guard remembers from its checks of a frame's header, so that it need not repeat them for the next frame."""

from __future__ import annotations

from .._support._subjects import check_name
from ..errors import SubjectError
from ._enrolment_model import Enrolment
from ._enrolment_signatures import SKEW_S
from ._signed_frame_format import AFTER_NUMBER, Header, common_bytes

MICRO = 1_000_000
NAMES = 4096
"""The number of allowed sender names that are cached for each enrolment."""


class VerifiedEnrolment:
    """A cached enrolment, with the inbox and the sender names that it allows."""

    __slots__ = ("enrolment", "from_us", "inbox", "names", "to_us", "until_us")

    def __init__(self, enrolment: Enrolment, until_us: int | None = None) -> None:
        self.enrolment = enrolment
        self.until_us = until_us  # The time at which its issuer was replaced.
        self.from_us = int((enrolment.issued_s - SKEW_S) * MICRO)
        self.to_us = enrolment.expires_s * MICRO if until_us is None else min(enrolment.expires_s * MICRO, until_us)
        self.inbox = f"{enrolment.realm}.in.{enrolment.node}."
        self.names: set[str] = set()

    def speaks_as(self, name: str) -> bool:
        """Return whether the node may send under this name."""
        if name in self.names:
            return True
        try:
            if not self.enrolment.hosts(check_name(name)):
                return False
        except SubjectError:
            return False
        if len(self.names) < NAMES:
            self.names.add(name)
        return True

    def holds_at(self, when_us: int) -> bool:
        """Return whether the enrolment is valid at this time."""
        return self.from_us <= when_us < self.to_us


class CheckedHeader:
    """A header whose form, times and enrolment are valid. Its signature is not verified.

    The frames that share a signature differ only in their numbers, proofs and bodies, so one check serves all of them.

    Args:
        sealed: The frame that has this header.
        header: Its fields.
        known: Its enrolment.
        timely_us: The times at which a frame with this header may be accepted, in microseconds since 1970.

    Attributes:
        end: The offset at which the enrolment ends.
    """

    __slots__ = ("_after", "_before", "_timely_us", "end", "header", "known", "speaks_as")

    def __init__(self, sealed: bytes, header: Header, known: VerifiedEnrolment, timely_us: tuple[int, int]) -> None:
        self.header = header
        self.known = known
        self.speaks_as = known.speaks_as
        self._timely_us = timely_us
        self._before, self._after = common_bytes(sealed, header)
        self.end = AFTER_NUMBER + len(self._after)

    def covers(self, sealed: bytes, now_us: int, stored_us: float) -> bool:
        """Return whether the checks also hold for a durable event that arrives now, and was stored at `stored_us`."""
        earliest_us, latest_us = self._timely_us
        return (
            sealed.startswith(self._before)
            and sealed.startswith(self._after, AFTER_NUMBER)
            and self.header.durable
            and earliest_us <= now_us
            and (now_us <= latest_us or stored_us <= latest_us)
        )
