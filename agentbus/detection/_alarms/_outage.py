"""Detect that a positive stream has lost most of its level, even without a jump and within its daily range."""

from __future__ import annotations

from math import sqrt
from statistics import median
from typing import NamedTuple

from ._baseline import BLOCK, MIN_BLOCKS, RECENT_BLOCKS, RECENT_S, Baseline, StreamHistory, merged
from ._level_shift import has_become_normal

START_SHARE, END_SHARE = 0.35, 0.6
"""The shares of the normal level at which an outage starts and ends."""
START_ERRORS, END_ERRORS = 5.5, 2.0
"""The evidence for the start and for the end, in standard errors."""
WINDOWS = (3, 5, 7)
"""The numbers of blocks that are averaged. Small counts need the longer windows."""


class OpenOutage(NamedTuple):
    baseline: Baseline
    record: int
    timestamp_s: float


class OutageDetector:
    """Compares the latest blocks of a history with its baseline."""

    def __init__(self, history: StreamHistory) -> None:
        self._history = history
        self._outage: OpenOutage | None = None

    def is_down(self) -> bool:
        """Check the history after each new reading."""
        history, outage = self._history, self._outage
        if not history.has_new_block:
            return outage is not None
        if outage is None:
            if self._has_fallen() and self._is_far_below(baseline := history.baseline()):
                self._outage = OpenOutage(baseline, history.count, history.latest.timestamp_s)
        elif self._has_recovered(outage.baseline):
            self._outage = None
        elif has_become_normal(history.count - outage.record, history.latest.timestamp_s - outage.timestamp_s):
            history.forget_before(outage.record)
            self._outage = None
        return self._outage is not None

    def _has_fallen(self) -> bool:
        """A stream that only fails to rise, as on a holiday, has no outage."""
        blocks = self._history.blocks[-RECENT_BLOCKS - MIN_BLOCKS :]
        if len(blocks) <= MIN_BLOCKS:
            return False
        last = blocks[-1]
        # On a slow stream, however, the rise of a morning can cancel a gradual fall.
        if last.timestamp_s - blocks[0].timestamp_s > RECENT_S and last.level < END_SHARE * last.expected_level:
            return True
        return last.level < END_SHARE * max(each.level for each in blocks)

    def _is_far_below(self, baseline: Baseline) -> bool:
        blocks = self._history.blocks
        if baseline.lowest_share <= 0 or blocks[-1].level > END_SHARE * baseline.assured_level(blocks[-1]):
            return False
        if min(each.level for each in blocks) < -0.05 * max(each.level for each in blocks):
            return False  # A share of a signed quantity, such as a temperature, means nothing.
        share = min(self._start_share(baseline), 0.55 * baseline.lowest_share)
        for size in WINDOWS:
            window = merged(blocks[-size:])
            normal = baseline.assured_level(window)
            is_clear = min(normal, normal - window.level) > START_ERRORS * baseline.noise(window) / sqrt(size * BLOCK)
            if is_clear and window.level < share * normal:
                return True
        return False

    def _start_share(self, baseline: Baseline) -> float:
        """After a step upwards that the baseline lacks, a fall to a quarter of the higher level counts too."""
        recent = self._history.blocks[-RECENT_BLOCKS:]
        shares = [each.level / normal for each in recent if (normal := baseline.assured_level(each)) > 0]
        peak = max((median(shares[at : at + 3]) for at in range(len(shares) - 2)), default=0.0)
        return max(START_SHARE, peak / 4)

    def _has_recovered(self, baseline: Baseline) -> bool:
        for size in (1, *WINDOWS):
            window = merged(self._history.blocks[-size:])
            normal, error = baseline.assured_level(window), baseline.noise(window) / sqrt(size * BLOCK)
            if window.level <= END_SHARE * normal:
                return False
            if window.level > START_SHARE * normal + END_ERRORS * error:
                return True
        return False
