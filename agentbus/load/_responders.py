"""Which nodes have answered: the frame of each answer names the life of its sender's node."""

from __future__ import annotations

from collections import Counter
from types import TracebackType
from typing import Self

from ..messaging._bus import Bus
from ..messaging._serialization import FAILURE_TYPE, Frame


class Answerers:
    """Counts answers by node, within ``with``. Other nodes and programs pay nothing for it.

    Args:
        bus: hears the answers.
        reply: their type.

    Attributes:
        answered, failed: answers and errors, by the epoch of the node.
    """

    def __init__(self, bus: Bus, reply: str) -> None:
        self.answered: Counter[int] = Counter()
        self.failed: Counter[int] = Counter()
        self._calls = bus.calls
        self._reply = reply

    def __enter__(self) -> Self:
        hand_on = self._calls.answered

        def answered(frame: Frame, key: bytes = b"") -> int:
            if frame.type in (self._reply, FAILURE_TYPE):
                calls = map(self._calls.get, frame.answers)  # an answer for which nobody waits does not count
                if wanted := sum(call is not None and not call.future.done() for call in calls):
                    (self.answered if frame.type == self._reply else self.failed)[frame.epoch] += wanted
            return hand_on(frame, key)

        self._calls.answered = answered
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        del self._calls.answered  # that of the class is in force again
