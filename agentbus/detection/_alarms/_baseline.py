"""Estimate where a stream would be without a fault.

A gradual outage looks like an evening, unless it is compared with the earlier days. The history of a stream therefore
stores each block of readings together with what the daily profile expected. A baseline is fitted to the older blocks,
so that a gradual change does not move its own reference. On the first day, a baseline is a constant.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from itertools import pairwise
from math import isnan, log, nan, sqrt
from statistics import fmean, median
from typing import NamedTuple

from ._daily_profile import DailyProfile

BLOCK = 8
"""The number of readings in a block."""
MIN_BLOCKS, MAX_BLOCKS = 6, 128
RECENT_BLOCKS = 20
"""A gradual change may have affected this many blocks before it is found."""
RECENT_S = 3.5 * 3600
"""Without a profile, a change that takes longer than this may be the daily cycle."""
DAYTIME_S = 16 * 3600
"""A level that lasts for longer than this is not just the busy part of a day."""
VARIANCE_PER_STEP = 3.0
"""The variance of white noise, divided by the mean squared step of its running median of three."""
MAX_SCALE = 1.5
"""A stream that is further above its profile has a surge, whose end is no outage."""


class Block(NamedTuple):
    """The means of some consecutive readings. The expected values are NaN while the profile is unknown."""

    timestamp_s: float
    level: float
    variance: float
    expected_level: float
    expected_variance: float


def merged(blocks: Iterable[Block]) -> Block:
    return Block(*(sum(column) / len(column) for column in zip(*blocks, strict=True)))


class Baseline:
    """The normal behavior of a stream, fitted to at least one block.

    Attributes:
        spread: How far the level of a block commonly is from the baseline.
        lowest_share: The share of the baseline to which the level commonly dips.
        steady_level: The latest level if no daily cycle could explain a deep fall from it, or else 0.
    """

    def __init__(self, blocks: Sequence[Block]) -> None:
        levels = sorted(each.level for each in blocks)
        self._level = median(levels)
        self._variance = _quantile([each.variance for each in blocks], 0.6)
        self._has_profile = not any(isnan(each.expected_level) for each in blocks)
        ratios = [each.level / each.expected_level for each in blocks if each.expected_level > 0]
        self._scale = median(ratios) if 2 * len(ratios) > len(blocks) and levels[0] >= 0 else 1.0
        self.spread = _quantile([abs(each.level - self.level(each)) for each in blocks], 0.9)
        least = max(0.0, *map(self.level, blocks)) / 20  # The shares of an almost empty night are mere noise.
        shares = [each.level / self.level(each) for each in blocks if self.level(each) > least]
        self.lowest_share = _quantile(shares or [0.0], 0.1)
        self.steady_level = _steady_level(blocks, sqrt(self._variance))

    def knows_cycle(self, block: Block) -> bool:
        return self._has_profile and not isnan(block.expected_level)

    def level(self, block: Block) -> float:
        """Return the normal level at the time of a block."""
        return self._scale * block.expected_level if self.knows_cycle(block) else self._level

    def assured_level(self, block: Block) -> float:
        """Return a cautious estimate of the normal level, against which an outage is measured."""
        return min(self._scale, MAX_SCALE) * block.expected_level if self.knows_cycle(block) else self.steady_level

    def noise(self, block: Block) -> float:
        """Return the normal standard deviation of one reading at the time of a block."""
        return sqrt(block.expected_variance if self.knows_cycle(block) else self._variance)

    def wander(self, blocks: Sequence[Block]) -> float:
        """Return the usual logarithmic step between blocks that neither the noise nor the daily cycle explains."""
        known = [(each, self.level(each)) for each in blocks if self.knows_cycle(each) and each.level > 0]
        shares = [(log(each.level) - log(normal), self.noise(each) / normal) for each, normal in known if normal > 0]
        steps = [abs(after - before) - noise * sqrt(2 / BLOCK) for (before, _), (after, noise) in pairwise(shares)]
        return max(0.0, median(steps or [0.0]))


class StreamHistory:
    """The past of one stream. A running median of three keeps single glitches out of the blocks and the profiles.

    Attributes:
        count: The number of readings so far.
        values: The latest readings.
        latest: The latest reading as a block.
        blocks: The complete blocks, oldest first.
        levels, variances: The daily profiles.
    """

    def __init__(self) -> None:
        self.count = 0
        self.values: deque[float] = deque(maxlen=5)
        self._recent_levels: deque[float] = deque(maxlen=3 * BLOCK)
        self.latest = Block(nan, nan, nan, nan, nan)
        self.blocks: list[Block] = []
        self._pending: list[Block] = []  # the readings of the next block
        self.levels = DailyProfile()
        self.variances = DailyProfile()

    @property
    def has_new_block(self) -> bool:
        return not self._pending

    def add(self, timestamp_s: float, value: float, *, is_surge: bool) -> None:
        """Add a reading. The profile omits a surge, because its absence would be an outage on the next day."""
        self.count += 1
        self.values.append(value)
        level = median(list(self.values)[-3:])
        self._recent_levels.append(level)
        step = level - self.latest.level if self.count > 1 else 0.0
        variance = VARIANCE_PER_STEP * step * step
        expected = self.levels.expected(timestamp_s), self.variances.expected(timestamp_s)
        self.latest = Block(timestamp_s, level, variance, *expected)
        if not is_surge:
            self.levels.learn(level)
            self.variances.learn(variance)
        elif self.blocks:  # The surge began before it was found.
            self.unlearn_since(self.blocks[-2:][0].timestamp_s)
        self._pending.append(self.latest)
        if len(self._pending) == BLOCK:
            self.blocks.append(merged(self._pending))
            del self.blocks[:-MAX_BLOCKS]
            self._pending.clear()

    def average(self, readings: int) -> float:
        """Return the level of the latest readings, which may fill up to three blocks."""
        return fmean(list(self._recent_levels)[-readings:])

    def baseline(self) -> Baseline:
        profiled = [each for each in self.blocks if not isnan(each.expected_level)]
        if len(profiled) > MIN_BLOCKS and not isnan(self.latest.expected_level):
            return Baseline(profiled[: max(MIN_BLOCKS, len(profiled) - RECENT_BLOCKS)])
        recent = sum(self.latest.timestamp_s - each.timestamp_s < RECENT_S for each in self.blocks[-RECENT_BLOCKS:])
        older = self.blocks[:-1][: max(MIN_BLOCKS, len(self.blocks) - recent)]
        return Baseline(older or self.blocks or self._pending or [self.latest])

    def forget_since(self, count: int, baseline: Baseline) -> None:
        """Drop the blocks of a fault that has ended, including its gradual start before it was found."""
        blocks = self.blocks
        del blocks[-2 - (self.count - count) // BLOCK :]
        for _ in range(min(RECENT_BLOCKS, len(blocks) - MIN_BLOCKS)):
            if abs(blocks[-1].level - baseline.level(blocks[-1])) <= baseline.spread:
                break
            blocks.pop()

    def unlearn_since(self, timestamp_s: float) -> None:
        """Remove a fault from the daily profiles."""
        for profile in (self.levels, self.variances):
            profile.forget_since(timestamp_s)

    def forget_before(self, count: int) -> None:
        """Drop the blocks before a change that has become normal."""
        del self.blocks[: -max(1, (self.count - count) // BLOCK)]


def _steady_level(blocks: Sequence[Block], noise: float) -> float:
    if len(blocks) < 2 * MIN_BLOCKS:
        return 0.0
    parts = [fmean(each.level for each in blocks[end - 4 : end]) for end in range(len(blocks), 3, -2)]
    level = min(parts[0], median(parts))
    span_s = blocks[-1].timestamp_s - blocks[0].timestamp_s
    recent_s = span_s * RECENT_BLOCKS / len(blocks)
    if span_s > DAYTIME_S or recent_s < RECENT_S / 4:
        return level if min(parts) > 0.45 * max(parts) else 0.0
    # This may be the first evening, so the level must not be sinking already, and the fall must be deeper.
    is_flat = min(parts) + noise / 4 > 0.7 * max(parts)
    return 0.8 * level if is_flat and recent_s < RECENT_S else 0.0


def _quantile(values: Sequence[float], share: float) -> float:
    return sorted(values)[int(share * len(values))]
