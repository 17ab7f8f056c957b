"""A mergeable summary of many numbers, without keeping them: count, sum, mean, variance, extrema and quantiles.

Two summaries merged are the summary of both sets, exactly; a summary times a factor is that of so many copies. So
summaries can be added and halved, which is all that gossip does with them.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from math import ceil, floor, inf, isfinite, log, nan, sqrt
from typing import Protocol

from .._validation import number, real, settle_numbers, shown
from ..errors import ConfigurationError

SMALLEST = 1e-9
"""Numbers nearer to zero than this count as zero where bins are relative ..."""
LARGEST = 1e12
"""... and numbers beyond this as this."""


class Bins(Protocol):
    """Numbered intervals, in the order of the numbers; two nodes' bins are the same when their tags are."""

    @property
    def tag(self) -> str:
        """How these bins are written on the wire; `bins_of` reads it."""
        ...

    def index(self, value: float) -> int:
        """The bin of a value."""
        ...

    def bounds(self, index: int) -> tuple[float, float]:
        """Least and greatest value of a bin."""
        ...


@dataclass(frozen=True, slots=True)
class Relative:
    """Bins whose ends differ by a factor of ``1 + error``: for latencies, sizes, counts.

    After C. Masson, J. E. Rim, H. K. Lee, DDSketch, PVLDB 12(12), 2019, section 2. Between `SMALLEST` and `LARGEST`
    there are ``log(LARGEST / SMALLEST) / log(1 + error)`` of them for each sign, 4,859 with an error of 1%; those that
    a fleet's values touch are held and sent.

    Args:
        error: the largest relative error of a quantile.
    """

    error: float

    def __post_init__(self) -> None:
        settle_numbers(self)
        if not 1e-4 <= self.error <= 1.0:
            raise ConfigurationError(f"bins: Relative({self.error!r}): write a share from 0.0001 to 1, 0.01 say")

    @property
    def tag(self) -> str:
        """``r`` and the error."""
        return f"r{self.error!r}"

    def index(self, value: float) -> int:
        """0 for zero; positive and negative numbers outwards."""
        size = abs(value)
        if size <= SMALLEST:
            return 0
        place = max(1, ceil(log(min(size, LARGEST) / SMALLEST) / log(1.0 + self.error)))
        return place if value > 0 else -place

    def bounds(self, index: int) -> tuple[float, float]:
        """The ends of the bin."""
        if index == 0:
            return -SMALLEST, SMALLEST
        place = abs(index)
        low = SMALLEST * (1.0 + self.error) ** (place - 1)
        high = low * (1.0 + self.error)
        return (low, high) if index > 0 else (-high, -low)


@dataclass(frozen=True, slots=True)
class Absolute:
    """Bins of one width: for scores, shares, and other values of a known range.

    Args:
        width: the largest error of a quantile, in the unit of the values.
    """

    width: float

    def __post_init__(self) -> None:
        settle_numbers(self)
        if not 0.0 < self.width < LARGEST:
            raise ConfigurationError(f"bins: Absolute({self.width!r}): write a width above 0, 1/1024 for scores say")

    @property
    def tag(self) -> str:
        """``a`` and the width."""
        return f"a{self.width!r}"

    def index(self, value: float) -> int:
        """The bin that begins at ``index * width``; the outermost hold what lies beyond."""
        return min(max(floor(value / self.width), -(1 << 30)), 1 << 30)

    def bounds(self, index: int) -> tuple[float, float]:
        """The ends of the bin."""
        return index * self.width, (index + 1) * self.width


def bins_of(tag: str) -> Bins | None:
    """The bins of a tag; None for the empty one, and for one that makes no sense."""
    kind = {"r": Relative, "a": Absolute}.get(tag[:1])
    try:
        return kind(float(tag[1:])) if kind is not None else None
    except ValueError:
        return None
    except ConfigurationError:
        return None


class Summary:
    """A summary of numbers.

    Args:
        values: the first ones.
        bins: where quantiles are counted; None: quantiles are not asked for.

    Attributes:
        count: how many. A real number in an estimate.
        total: their sum.
        squares: the sum of their squares.
        minimum, maximum: infinite while there is none.
        masses: how many in each bin.
    """

    __slots__ = ("bins", "count", "masses", "maximum", "minimum", "squares", "total")

    def __init__(self, values: Iterable[float] = (), *, bins: Bins | None = None) -> None:
        self.bins = bins
        self.count = 0.0
        self.total = 0.0
        self.squares = 0.0
        self.minimum = inf
        self.maximum = -inf
        self.masses: dict[int, float] = {}
        for value in values:
            self.add(value)

    def __repr__(self) -> str:
        return f"<Summary of {self.count:g}: mean {self.mean:g}, deviation {self.deviation:g}>"

    # -- taking in -------------------------------------------------------------------------------------------------

    def add(self, value: float) -> None:
        """Takes one number in. Raises `ValueError` for one that is not finite, and for several at once."""
        found = value if type(value) is float else real(value)
        if found is None:
            raise ValueError(f"a summary takes one number at a time, not {shown(value)}: write Summary(values)")
        if not isfinite(found):
            raise ValueError(f"a summary takes finite numbers, not {value!r}")
        value = float(found)  # numpy's small types would overflow, or lose digits
        self.count += 1.0
        self.total += value
        self.squares += value * value
        self.minimum = min(self.minimum, value)
        self.maximum = max(self.maximum, value)
        if self.bins is not None:
            index = self.bins.index(value)
            self.masses[index] = self.masses.get(index, 0.0) + 1.0

    def merge(self, other: Summary) -> None:
        """Takes all of another in. Raises `ConfigurationError` when it has other bins."""
        if self.bins != other.bins:
            raise ConfigurationError(f"summaries with bins {self.bins} and {other.bins} can't be merged: use the same")
        self.count += other.count
        self.total += other.total
        self.squares += other.squares
        self.minimum = min(self.minimum, other.minimum)
        self.maximum = max(self.maximum, other.maximum)
        for index, mass in other.masses.items():
            self.masses[index] = self.masses.get(index, 0.0) + mass

    # -- asked -----------------------------------------------------------------------------------------------------

    @property
    def mean(self) -> float:
        """The mean; NaN when there is nothing."""
        return self.total / self.count if self.count > 0.0 else nan

    @property
    def variance(self) -> float:
        """The population's variance; NaN when there is nothing. Its error grows with the square of the mean: take a
        constant off values whose mean is a thousand times their deviation."""
        return max(0.0, self.squares / self.count - self.mean**2) if self.count > 0.0 else nan

    @property
    def deviation(self) -> float:
        """The standard deviation."""
        return sqrt(self.variance)

    def quantile(self, share: float) -> float:
        """The value below which `share` of the numbers lie; NaN when there is nothing.

        It is in the bin of the true one: off by a bin's width at most. Within a bin, numbers count as evenly spread.

        Raises:
            ConfigurationError: there are no bins, or `share` is not from 0 to 1.
        """
        if self.bins is None:
            raise ConfigurationError("no quantiles without bins: Summary(bins=Relative(0.01)), or Absolute(1 / 1024)")
        share = number("share", share)
        if not 0.0 <= share <= 1.0:
            raise ConfigurationError(f"quantile({share!r}): write a share from 0 to 1")
        filled = sorted((index, mass) for index, mass in self.masses.items() if mass > 0.0)
        left = share * sum(mass for _, mass in filled)
        for place, (index, mass) in enumerate(filled):
            if left <= mass or place + 1 == len(filled):
                low, high = self.bins.bounds(index)
                value = low + (high - low) * min(1.0, left / mass)
                return min(max(value, self.minimum), self.maximum)
            left -= mass
        return nan
