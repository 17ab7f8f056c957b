"""Follow how far a stream is from its baseline during one anomaly, so that the anomaly does not hide a worse one.

The severity is the factor between the level and the baseline, minus 1, and is negative for a fall. Twice the normal
level is 1, and a fifth is -4. It changes only in large steps that neither noise nor a daily cycle explains, because
each step upwards may page somebody.
"""

from __future__ import annotations

from math import sqrt
from statistics import median

from ._baseline import BLOCK, RECENT_BLOCKS, Block, StreamHistory, merged
from ._level_shift import has_become_normal

STEP = 2.5
"""The factor by which the severity must change."""
ERRORS = 5.0
"""The evidence for a worse level, in standard errors."""
WINDOW = 2
"""The number of blocks that must be worse."""
BETTER_BLOCKS = 4
"""After this many better blocks, the severity is lowered, so that a relapse counts as worse again."""
CYCLE_PER_S = 0.6 / 3600
"""The share of its level by which a steep daily cycle moves a stream in a second."""


def severity_of(level: float, normal: float, noise: float) -> float:
    # The lower bounds keep the noise around 0 from changing the factor.
    smaller = max(min(level, normal), normal / 50) if normal > 0 else -normal
    return (level - normal) / (max(smaller, noise / 2) or 1.0)


class Deviation:
    """One anomaly of a stream, which starts at the level `value`.

    Attributes:
        baseline: The normal behavior before the anomaly.
        record: The number of the reading that started the anomaly.
        worst: The greatest absolute severity so far.
    """

    def __init__(self, history: StreamHistory, value: float) -> None:
        self._history = history
        self.baseline = history.baseline()
        self.record = history.count
        self._rated = history.latest._replace(level=value)  # the block from which the severity was computed
        self._rated_record = history.count
        self.severity = self._severity(self._rated)
        self.worst = abs(self.severity)
        self._peak = 0.0  # the greatest distance from the baseline, relative to the baseline

    @property
    def has_become_normal(self) -> bool:
        history = self._history
        lasted_s = history.latest.timestamp_s - self._rated.timestamp_s
        return has_become_normal(history.count - self._rated_record, lasted_s)

    @property
    def is_surge(self) -> bool:
        return self.severity > 1 and self._severity(self._history.latest) > 1

    def persists(self) -> bool:
        """Return whether the latest readings are still clearly away from the baseline."""
        latest, baseline = self._history.latest, self.baseline
        distance = abs(median(self._history.values) - baseline.level(latest))
        relative = distance / (abs(baseline.level(latest)) or 1.0)
        self._peak = max(self._peak, relative)
        is_far = distance > 1.5 * baseline.spread + 2 * baseline.noise(latest)
        # The start of a gradual change is within the noise of single readings.
        drift = abs(self._history.average(BLOCK) - baseline.level(latest))
        has_drifted = min(drift, 2 * distance) > 1.5 * baseline.spread + baseline.noise(latest) / 2
        return (is_far or has_drifted) and relative > min(self._peak / 4, 0.5)

    def has_resumed(self) -> bool:
        """Return whether the level has doubled or halved after the anomaly seemed to be over."""
        blocks = self._history.blocks[-WINDOW:]
        is_far = len(blocks) == WINDOW and all(
            abs(self._severity(each)) > 1 and self._is_clear(each) for each in blocks
        )
        return is_far and self.persists() and self._exceeds_cycle(merged(blocks))

    def review(self, *, has_jumped: bool, is_down: bool) -> bool:
        """Update the severity after a new block, given the detectors' findings. Return whether it has become worse."""
        blocks = self._history.blocks
        age = (self._history.count - self._rated_record) // BLOCK
        if min(age, len(blocks)) < WINDOW:
            return False
        if all(map(self._is_worse, blocks[-WINDOW:])):
            window = merged(blocks[-WINDOW:])
            starts_outage = is_down and self.severity > -1.5
            is_clear = all(map(self._is_clear, blocks[-WINDOW:]))
            if starts_outage or (is_clear and (has_jumped or self._exceeds_cycle(window))):
                self._rate(blocks[-1], self._severity(blocks[-1]))
                return True
        elif age >= BETTER_BLOCKS and all(map(self._is_better, blocks[-BETTER_BLOCKS:])):
            severity = self._severity(blocks[-1])
            self._rate(blocks[-1], severity if severity * self.severity > 0 else 0.0)
        return False

    def _rate(self, block: Block, severity: float) -> None:
        self._rated = block
        self._rated_record = self._history.count
        self.severity = severity
        self.worst = max(self.worst, abs(severity))

    def _severity(self, block: Block) -> float:
        return severity_of(block.level, self.baseline.level(block), self.baseline.noise(block))

    def _is_worse(self, block: Block) -> bool:
        severity = self._severity(block)
        if severity * self.severity < 0:
            return abs(severity) > min(STEP * abs(self.severity), 1.0)
        return abs(severity) > STEP * abs(self.severity)

    def _is_better(self, block: Block) -> bool:
        return STEP * abs(self._severity(block)) < abs(self.severity)

    def _is_clear(self, window: Block) -> bool:
        """Return whether a level differs from the baseline and from the rated level by more than chance."""
        baseline, rated = self.baseline, self._rated
        normal, normal_then = baseline.level(window), baseline.level(rated)
        # The cycle moves the rated level too. The anomaly may be an offset or a factor.
        unchanged = [normal, normal + rated.level - normal_then]
        if normal_then > 0:
            unchanged.append(normal * rated.level / normal_then)
        noise = max(baseline.noise(window), sqrt(min(each.variance for each in self._history.blocks[-WINDOW:])))
        margin = ERRORS * noise / sqrt(BLOCK)
        is_beyond = not min(unchanged) - margin <= window.level <= max(unchanged) + margin
        return is_beyond and abs(window.level - normal) > 3 * baseline.spread

    def _exceeds_cycle(self, window: Block) -> bool:
        """Return whether the daily cycle is known, or the level has moved faster than such a cycle would."""
        if self.baseline.knows_cycle(window):
            return True
        size = max(abs(window.level), abs(self.baseline.level(window)))
        least = abs(window.level - self._rated.level) / 3 + 2 * self.baseline.noise(window)
        return any(
            abs(window.level - each.level) > least + size * CYCLE_PER_S * abs(window.timestamp_s - each.timestamp_s)
            for each in self._history.blocks[-RECENT_BLOCKS:-WINDOW]
        )
