"""Frames that are no requests, and what is to be done when the broker says that nobody has got one.

The broker says so within a round trip, or not at all. So a frame is soon forgotten: a busy node sends many, and nearly
all of them arrive.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import takewhile

from ._deadline_queue import DeadlineQueue

KEPT_S = 10.0
"""Seconds for which a frame is remembered at least; at most twice as many."""
MOST = 16_384
"""Frames that are remembered at most; the oldest are forgotten."""


class NoResponderTracker:
    """One node's.

    Args:
        deadlines: the node's.
    """

    __slots__ = ("_deadlines", "_last", "_looks", "_nobody")

    def __init__(self, deadlines: DeadlineQueue) -> None:
        self._deadlines = deadlines
        self._nobody: dict[int, Callable[[], None]] = {}  # by the frame's number; numbers ascend
        self._last = 0  # the newest frame at the last look
        self._looks = False  # whether the next look is due

    def __len__(self) -> int:
        return len(self._nobody)

    def watch(self, number: int, nobody: Callable[[], None]) -> None:
        """Remembers to call `nobody` for the frame of that number."""
        if len(self._nobody) >= MOST:
            del self._nobody[next(iter(self._nobody))]
        self._nobody[number] = nobody
        if not self._looks:
            self._last = number - 1
            self._look_later()

    def take(self, number: int) -> Callable[[], None] | None:
        """What is to be done for the frame of that number, once; None for an unknown one."""
        return self._nobody.pop(number, None)

    def expire(self) -> None:
        """Forgets the frames that were there at the last look."""
        for number in list(takewhile(lambda number: number <= self._last, self._nobody)):
            del self._nobody[number]
        self._looks = False
        if self._nobody:
            self._last = next(reversed(self._nobody))
            self._look_later()

    def _look_later(self) -> None:
        self._looks = True
        self._deadlines.add_in(self, KEPT_S)
