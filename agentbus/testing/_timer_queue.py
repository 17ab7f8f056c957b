"""The timers of a simulation's event loop, in a heap.

asyncio's own heap compares timers with a Python method, and a simulation sets several timers for each message. The
entries of this heap are floats, so `heapq` compares them without running Python code.

Timers with the same due time fire in an order that depends on the layout of the heap, and cancelled timers are part of
that layout. Any change to when they are removed therefore changes the run that a seed gives.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heapify, heappop, heappush
from typing import Any

from ._traced_timers import TracedTimer

PURGE_ABOVE = 100
"""As in asyncio, a heap with more entries than this is rebuilt when most of its timers are cancelled."""


class _DueTime(float):
    """The due time of a timer."""

    __slots__ = ("timer",)
    timer: Any  # a `TracedTimer`, whose private attributes the type stubs omit


class TimerQueue:
    """The timers that have not fired yet.

    Attributes:
        cancelled: The number of cancelled timers in the heap. The loop increments it.
    """

    def __init__(self) -> None:
        self._heap: list[_DueTime] = []
        self.cancelled = 0

    def add(self, timer: TracedTimer, when: float) -> None:
        entry = _DueTime(when)
        entry.timer = timer
        entry.timer._scheduled = True
        heappush(self._heap, entry)

    def pending(self) -> list[TracedTimer]:
        """Return the timers that are not cancelled."""
        return [entry.timer for entry in self._heap if not entry.timer._cancelled]

    def first(self) -> TracedTimer:
        """Return the timer whose time `next_due` has just returned."""
        return self._heap[0].timer

    def next_due(self) -> float | None:
        """Drop cancelled timers, and return the due time of the first timer, if there is one."""
        heap = self._heap
        if len(heap) > PURGE_ABOVE and 2 * self.cancelled > len(heap):
            heap[:] = [entry for entry in heap if not entry.timer._cancelled]
            heapify(heap)
            self.cancelled = 0
        while heap and heap[0].timer._cancelled:
            heappop(heap)
            self.cancelled -= 1
        return heap[0] if heap else None

    def pop_due(self, end_s: float, receive: Callable[[TracedTimer], None]) -> None:
        """Remove the timers that are due before `end_s`, and pass each one to `receive`."""
        heap = self._heap
        while heap and heap[0] < end_s:
            timer = heappop(heap).timer
            timer._scheduled = False
            receive(timer)

    def sort(self) -> None:
        """Restore the order after the due times of timers have changed."""
        for index, old in enumerate(self._heap):
            entry = _DueTime(old.timer.when())
            entry.timer = old.timer
            self._heap[index] = entry
        heapify(self._heap)

    def clear(self) -> None:
        self._heap.clear()
