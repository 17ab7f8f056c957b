"""The value by which a reader recognizes its log. It is separate from `_rewinds`, because state machines store it."""

from __future__ import annotations

from typing import NamedTuple

from ._restore_marks import TOLERANCE_S


class LogWitness(NamedTuple):
    """A message that a reader has seen. If `time_s` is 0, it knows only that the log has reached `sequence`."""

    sequence: int = 0
    time_s: float = 0.0

    def is_replaced_by(self, other: LogWitness) -> bool:
        """Return whether `other` is a different message with the same sequence number."""
        comparable = other.sequence == self.sequence and self.time_s > 0 and other.time_s > 0
        return comparable and abs(other.time_s - self.time_s) > TOLERANCE_S
