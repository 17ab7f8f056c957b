"""Store an hour of an agent's rate and latency in bounded memory. This module does no I/O."""

from __future__ import annotations

from array import array
from collections.abc import Iterator

HOUR_S = 3600.0
RECENT = 60
"""The number of rounds that are stored singly."""
MERGED_S = 30.0
"""Older rounds are merged into intervals of at least this length."""
_WIDTH = 4


class AgentSamples:
    """The messages of one agent name, as intervals of time.

    An interval is its start, its end, the number of messages and their handlers' time. The intervals are stored in flat
    arrays, because a fleet has thousands of agents. An hour takes about 6 kB.
    """

    __slots__ = ("_merged", "_recent")

    def __init__(self) -> None:
        self._recent, self._merged = array("d"), array("d")

    @property
    def last_s(self) -> float:
        """The end of the newest interval."""
        return self._recent[-3]

    def add(self, start_s: float, end_s: float, count: int, busy_s: float) -> None:
        """Add the interval between two rounds."""
        recent, merged = self._recent, self._merged
        recent.extend((start_s, end_s, count, busy_s))
        if len(recent) > RECENT * _WIDTH:
            oldest = recent[:_WIDTH]
            del recent[:_WIDTH]
            if merged and oldest[0] - merged[-4] < MERGED_S and oldest[1] - merged[-4] < 2 * MERGED_S:
                merged[-3:] = array("d", (oldest[1], merged[-2] + oldest[2], merged[-1] + oldest[3]))
            else:
                merged.extend(oldest)
        while merged and merged[1] < end_s - HOUR_S:
            del merged[:_WIDTH]

    def points(self, since_s: float) -> Iterator[tuple[float, float, float | None, float]]:
        """Yield the end, the rate, the mean latency and the start of each interval that ends after `since_s`."""
        values = self._merged + self._recent
        for at in range(0, len(values), _WIDTH):
            start_s, end_s, count, busy_s = values[at : at + _WIDTH]
            if end_s > since_s:
                yield end_s, count / (end_s - start_s), busy_s / count if count else None, start_s
