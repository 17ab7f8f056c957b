"""The history of one measure of one agent, and the baseline of the agent's group."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf, sqrt
from statistics import median

from ._config import WatchConfig
from ._model import Measured

NORMAL = 1.4826
"""The factor that converts the median absolute deviation of a normal distribution to its standard deviation."""
SPREAD = 0.1
"""The minimum standard deviation, as a share of the mean. A few values may be nearly equal by chance."""
LARGE = 16
"""The size above which a group counts as large."""


class GroupBaseline:
    """The values of one measure for all agents of a group.

    A value is compared with the other agents' values. In a large group, it is compared with all values, because one
    more value hardly moves the median.

    Args:
        values: the values of all agents.
        config: the settings.
    """

    def __init__(self, values: Sequence[float], config: WatchConfig) -> None:
        self._values = values
        self._config = config
        self._all = self._describe(values) if len(values) > LARGE else None

    def others(self, value: float) -> tuple[float, float] | None:
        """Return the median of the other values and the outlier threshold, or None if there are too few values."""
        if self._all is not None:
            return self._all
        others = list(self._values)
        others.remove(value)
        return self._describe(others) if len(others) >= self._config.least else None

    def _describe(self, values: Sequence[float]) -> tuple[float, float]:
        middle = median(values)
        spread = median(abs(value - middle) for value in values)
        far = max(middle + self._config.deviations * NORMAL * spread, self._config.ratio * middle)
        return middle, far


@dataclass(slots=True)
class History:
    """The history of one measure for one agent, as one observer sees it.

    Attributes:
        last: the newest value.
        at: the arrival time of the newest value.
        far_since: the start of the current run of outliers, or `inf`.
        near_since: the start of the current run of clearly normal values, or `inf`.
        far: the number of outliers in the current run.
        fresh: whether the newest value has yet to be classified.
    """

    last: Measured
    at: float
    mean: float = 0.0
    variance: float = 0.0
    seen: int = 0
    far_since: float = inf
    near_since: float = inf
    far: int = 0
    fresh: bool = True

    def judge(self, fleet: GroupBaseline, config: WatchConfig, now: float) -> None:
        """Classify the newest value. Without enough peers, it is neither an outlier nor normal."""
        value = self.last.value
        others = fleet.others(value)
        if others is None:
            self.forget()
            return
        middle, top = others[0], max(others[1], self.last.floor)
        if value > top and self._is_unlike_itself(value, config):
            self.far_since = min(self.far_since, now)
            self.near_since = inf
            self.far += 1
            return
        self.far_since, self.far = inf, 0
        self.near_since = min(self.near_since, now) if value <= (middle + top) / 2 else inf
        if value <= top:
            self._learn(value, config)

    def forget(self) -> None:
        """Reset both runs."""
        self.far_since = self.near_since = inf
        self.far = 0

    def is_far(self, config: WatchConfig, now: float, share: float = 1.0) -> bool:
        """Return whether the value has been an outlier for `share` of the required time."""
        return self.far >= 3 * share and now - self.far_since >= config.persist_s * share

    def is_near(self, config: WatchConfig, now: float) -> bool:
        """Return whether the value has been clearly normal for `persist_s`."""
        return now - self.near_since >= config.persist_s

    def _is_unlike_itself(self, value: float, config: WatchConfig) -> bool:
        if self.seen < config.warm:
            return True
        deviation = max(sqrt(self.variance), SPREAD * self.mean)
        return value > self.mean + config.z * deviation

    def _learn(self, value: float, config: WatchConfig) -> None:
        # Finch, "Incremental calculation of weighted mean and variance", 2009, section 9.
        alpha = config.alpha if self.seen else 1.0
        step = value - self.mean
        self.mean += alpha * step
        self.variance = (1 - alpha) * (self.variance + alpha * step * step)
        self.seen += 1
