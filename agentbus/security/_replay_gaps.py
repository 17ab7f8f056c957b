"""Remember the numbers that have left a `ReplayWindow` without arriving. This module does no I/O.

If the delivery of a durable event is lost before any node has claimed it, the event returns only after ``ack_wait_s``.
Any number of later events can overtake it meanwhile.
"""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from dataclasses import dataclass, field
from operator import attrgetter

MAX_GAPS = 512
"""The most gaps that are stored for one stream. The oldest gaps are forgotten first.

A failed or deduplicated publish leaves a permanent gap, so this limit also bounds the size of each write.
"""
_START, _STOP = attrgetter("start"), attrgetter("stop")


@dataclass(slots=True)
class Gaps:
    """The missing numbers below a window.

    Attributes:
        forgotten: Nothing is known about the numbers up to this one.
        ranges: The missing numbers above it, in ascending order.
    """

    forgotten: int = 0
    ranges: list[range] = field(default_factory=list[range])

    def __contains__(self, number: int) -> bool:
        return any(self.within(range(number, number + 1)))

    def within(self, span: range) -> Iterator[range]:
        """Yield the gaps in a span of numbers."""
        for gap in self.ranges[self._overlapping(span.start, span.stop)]:
            yield range(max(gap.start, span.start), min(gap.stop, span.stop))

    def add(self, span: range) -> None:
        """Mark numbers as missing."""
        touching = self._overlapping(span.start - 1, span.stop + 1)
        joined = [span, *self.ranges[touching]]
        self.ranges[touching] = [range(min(map(_START, joined)), max(map(_STOP, joined)))]

    def remove(self, number: int) -> None:
        """Record that a number has arrived."""
        found = self._overlapping(number, number + 1)
        for gap in self.ranges[found]:
            self.ranges[found] = filter(None, (range(gap.start, number), range(number + 1, gap.stop)))

    def trim(self) -> None:
        """Forget the gaps above the limit."""
        if len(self.ranges) > MAX_GAPS:
            self.forgotten = self.ranges[-MAX_GAPS - 1].stop - 1
            del self.ranges[:-MAX_GAPS]

    def _overlapping(self, start: int, stop: int) -> slice:
        return slice(bisect_right(self.ranges, start, key=_STOP), bisect_left(self.ranges, stop, key=_START))


def missing_within(span: range, highest: int, missing: int) -> Iterator[range]:
    """Yield the gaps in a span that lies within a window. `highest` and `missing` are those of `ReplayWindow`."""
    if span and (bits := missing >> (highest + 1 - span.stop) & (1 << len(span)) - 1):
        for run in re.finditer("1+", f"{bits:0{len(span)}b}"):
            yield span[run.start() : run.end()]
