"""What a reader still needs from a stream. This module does no I/O."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from ...._support._subjects import matches
from ....transports._stream_specs import StoredMessage
from .._retention import Reader

NO_MESSAGE = 1 << 64
"""A sequence number that follows all others."""


class Span(NamedTuple):
    """The sequence numbers from `first` to `last`. They exclude messages that were stored after `until_s`.

    A restored log uses its sequence numbers again.
    """

    first: int
    last: int
    until_s: float = inf


@dataclass(slots=True, kw_only=True)
class Hold:
    """The messages that match `filters` and follow `settled` are needed, except for those in `finished`.

    Attributes:
        reader: The reader that needs them, or None if agentbus needs them to continue some work correctly.
        finished: Sorted spans that do not overlap.
        waiting: The number of needed messages, or None if only an estimate is possible.
        oldest: The sequence number of the first matching message after `settled`. `find_oldest` sets it.
    """

    reader: Reader | None
    filters: Sequence[str]
    settled: int
    finished: Sequence[Span] = ()
    waiting: int | None = None
    oldest: int = NO_MESSAGE

    def next_finished(self, sequence: int) -> float:
        """Return the first sequence number from `sequence` on that may be finished, or infinity."""
        if sequence < self.oldest:
            return sequence
        span = self._span_from(sequence)
        return inf if span is None else max(sequence, span.first)

    def needs(self, message: StoredMessage) -> bool:
        if message.sequence <= self.settled or not any(matches(each, message.subject) for each in self.filters):
            return False
        span = self._span_from(message.sequence)
        return span is None or message.sequence < span.first or message.time_s > span.until_s

    def _span_from(self, sequence: int) -> Span | None:
        index = bisect_left(self.finished, sequence, key=lambda span: span.last)
        return self.finished[index] if index < len(self.finished) else None


class StoredHolds(NamedTuple):
    """What the agents with positions in buckets need, and the consumers that those positions have replaced."""

    events: list[Hold]
    markers: list[Hold]
    replaced: set[str]


def spans_between(taken: Iterable[tuple[int, int]], last: int) -> list[Span]:
    """Return the spans from 1 to `last` that touch none of the ranges in `taken`, whose ends are inclusive."""
    spans: list[Span] = []
    start = 1
    for first, end in [*sorted(taken), (last + 1, last + 1)]:
        if start < min(first, last + 1):
            spans.append(Span(start, min(first - 1, last)))
        start = max(start, end + 1)
    return spans
