"""Aggregation rules, which combine the learners' weights into one vector. No I/O.

All rules except `mean` resist poisoning, and give each learner one vote, because an attacker can claim any number of
samples. The rules work on blocks of columns that fit the CPU cache, so they need only a few MiB besides the result.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from math import ceil, inf, sqrt
from types import MappingProxyType
from typing import NamedTuple, Protocol

import numpy as np

from .._support._validation import count, number, shown
from ..errors import ConfigurationError
from ._weight_layout import ModelLayout
from ._weight_serialization import Array, Vector

CACHED = 1 << 17
"""How many numbers, counted over all updates, are processed at once."""
FAR = "far from the others"
SPARE = "not far from the others, but the rule always leaves some out"
SPREADS = 5.0
"""An update is an outlier if its distance from the accepted updates' mean is this many times their median distance."""
ROUNDING = 1e-6
"""Squared distances below this fraction of the squared mean change may be rounding errors."""


class Combined(NamedTuple):
    """The result of an aggregation rule.

    Attributes:
        vector: the new weights, float64.
        refused: the reason for each update that was left out, by index.
    """

    vector: Vector
    refused: Mapping[int, str] = MappingProxyType({})


class AggregationRule(Protocol):
    """Combines the updates of a round."""

    @property
    def single(self) -> bool:
        """Whether the rule needs individual updates, which rules out secure aggregation."""
        ...

    def __call__(self, updates: Sequence[Vector], samples: Sequence[int], at: Vector) -> Combined:
        """Return the new weights.

        Args:
            updates: the learners' new weights. There is at least one update, and all are finite and have the size of
                `at`.
            samples: how many examples each update was trained on.
            at: the weights at the start of the round.
        """
        ...


def mean() -> AggregationRule:
    """Average the updates, each weighted by its number of examples (federated averaging).

    The sum is computed in float64, in the order of the updates. One malicious learner can change it arbitrarily.

    McMahan et al. 2017, "Communication-Efficient Learning of Deep Networks from Decentralized Data" (FedAvg).
    """
    return _Mean()


def median() -> AggregationRule:
    """Take the median of each weight. This resists poisoning by fewer than half of the learners.

    Yin et al. 2018, "Byzantine-Robust Distributed Learning: Towards Optimal Statistical Rates".
    """
    return _TrimmedMean(0.5)


def trimmed_mean(share: float) -> AggregationRule:
    """For each weight, drop the lowest and highest of the learners' values, and average the remaining values.

    The rule tolerates the fraction `share` of malicious learners (Yin et al. 2018, see `median`).

    Args:
        share: the fraction of values to drop at each end, from 0 to less than 0.5. The count is rounded up, but at
            least one value remains.

    Raises:
        ConfigurationError: `share` is out of range.
    """
    share = number("trimmed_mean: share", share)
    if not 0 <= share < 0.5:
        raise ConfigurationError(f"trimmed_mean({shown(share)}): use a share from 0 to less than 0.5")
    return _TrimmedMean(share)


def multi_krum(faulty: int) -> AggregationRule:
    """Leave out the `faulty` updates that are farthest from their nearest neighbours, and average the others.

    Blanchard et al. 2017, "Machine Learning with Adversaries: Byzantine Tolerant Gradient Descent". With fewer than
    ``2 * faulty + 3`` updates, the rule uses `median`, which leaves none out.

    Updates are left out even if all are honest, so `Done.details` reports which are outliers.

    Args:
        faulty: the number of malicious learners to resist.

    Raises:
        ConfigurationError: `faulty` is negative, or is not a whole number.
    """
    # An update is an outlier if it is far from the accepted updates, or points against a direction on which they agree.
    # They agree if their mean change is longer than their median distance from that mean.
    faulty = count("multi_krum: faulty", faulty)
    if faulty < 0:
        raise ConfigurationError(f"multi_krum({shown(faulty)}): use a whole number from 0")
    return _MultiKrum(faulty)


def clipped(norm: float) -> AggregationRule:
    """Clip each learner's change to the length `norm`, and then average the changes.

    Sun et al. 2019, "Can You Really Backdoor Federated Learning?"

    Args:
        norm: the greatest Euclidean length of a change, in units of the weights; above 0.

    Raises:
        ConfigurationError: `norm` is out of range.
    """
    norm = number("clipped: norm", norm)
    if not 0 < norm < inf:
        raise ConfigurationError(f"clipped({shown(norm)}): use a number above 0")
    return _Clipped(norm)


def is_robust(rule: AggregationRule | None) -> bool:
    """Return whether this is one of the built-in rules against poisoning."""
    return isinstance(rule, _TrimmedMean | _MultiKrum | _Clipped)


def combine(
    rule: AggregationRule, updates: Sequence[Vector], samples: Sequence[int], at: Vector, layout: ModelLayout
) -> Combined:
    """Apply a rule to vectors that may also hold statistics and counters.

    `mean` averages all numbers. The other built-in rules judge only the trained numbers, and the other numbers become
    the median of the accepted updates. A user's rule receives whole vectors, and its statistics and counters are then
    limited to the range of the accepted updates.
    """
    trained = layout.trained
    if trained is None or isinstance(rule, _Mean):
        return rule(updates, samples, at)
    others = np.flatnonzero(~trained)
    if is_robust(rule):
        part, refused = rule([each[trained] for each in updates], samples, at[trained])
        vector = np.empty(at.size)
        vector[trained] = part
        accepted = [each[others] for index, each in enumerate(updates) if index not in refused]
        vector[others] = _middle(accepted, (len(accepted) - 1) // 2)
    else:
        whole, refused = rule(updates, samples, at)
        vector = np.array(whole, np.float64)
        accepted = [each[others] for index, each in enumerate(updates) if index not in refused] or [at[others]]
        vector[others] = np.clip(vector[others], np.min(accepted, 0), np.max(accepted, 0))
    return Combined(vector, refused)


@dataclass(frozen=True, slots=True)
class _Mean:
    single = False

    def __call__(self, updates: Sequence[Vector], samples: Sequence[int], at: Vector) -> Combined:
        total = sum(samples)
        return Combined(_sum(updates, [each / total if total else 1 / len(updates) for each in samples]))

    def __repr__(self) -> str:
        return "mean()"


@dataclass(frozen=True, slots=True)
class _TrimmedMean:
    share: float
    single = True

    def __call__(self, updates: Sequence[Vector], samples: Sequence[int], at: Vector) -> Combined:
        cut = ceil(self.share * len(updates) - 1e-9)  # 0.1 * 30 is a little more than 3
        return Combined(_middle(updates, min(cut, (len(updates) - 1) // 2)))

    def __repr__(self) -> str:
        return f"trimmed_mean({self.share})" if self.share < 0.5 else "median()"


@dataclass(frozen=True, slots=True)
class _MultiKrum:
    faulty: int
    single = True

    def __call__(self, updates: Sequence[Vector], samples: Sequence[int], at: Vector) -> Combined:
        kept = len(updates) - self.faulty
        if kept < self.faulty + 3:
            return median()(updates, samples, at)
        with np.errstate(over="ignore", invalid="ignore"):  # a poisoner's numbers may be too large to be squared
            products = np.zeros((len(updates), len(updates)))
            for changes in _changes(updates, at):
                products += changes @ changes.T
            squares = np.diag(products)
            apart = squares[:, None] + squares - 2 * products
            apart[~np.isfinite(apart)] = inf
            scores = np.sort(apart)[:, 1 : kept - 1].sum(1)  # the first is the update itself
            order = [int(each) for each in np.argsort(scores, kind="stable")]
            chosen = sorted(order[:kept])
            along = products[:, chosen].mean(1)  # each change's dot product with the mean change
            length = along[chosen].mean()
            distances = squares - 2 * along + length  # from the mean change, squared
            spread = np.median(distances[chosen])
            near = distances <= SPREADS**2 * spread + ROUNDING * length  # false for NaN
            near &= (along >= 0) | (length <= spread)
        refused = {each: SPARE if near[each] else FAR for each in order[kept:]}
        return Combined(_sum([updates[each] for each in chosen], [1 / kept] * kept), refused)

    def __repr__(self) -> str:
        return f"multi_krum({self.faulty})"


@dataclass(frozen=True, slots=True)
class _Clipped:
    norm: float
    single = True

    def __call__(self, updates: Sequence[Vector], samples: Sequence[int], at: Vector) -> Combined:
        squares = np.zeros(len(updates))
        with np.errstate(over="ignore"):  # an infinite length gives a factor of 0
            for changes in _changes(updates, at):
                squares += [each @ each for each in changes]
        factors = [self.norm / max(sqrt(each), self.norm) / len(updates) for each in squares.tolist()]
        return Combined(_sum([*updates, at], [*factors, 1 - sum(factors)]))

    def __repr__(self) -> str:
        return f"clipped({self.norm})"


def _blocks(size: int, rows: int) -> Iterator[slice]:
    width = max(2048, CACHED // rows)  # Shorter blocks cost more in calls than they save.
    return (slice(start, min(start + width, size)) for start in range(0, size, width))


def _sum(vectors: Sequence[Vector], factors: Sequence[float]) -> Vector:
    """Return the weighted sum of the vectors."""
    total = np.zeros(vectors[0].size)
    for block in _blocks(total.size, 8):
        part = total[block]
        product = np.empty_like(part)
        for vector, factor in zip(vectors, factors, strict=True):
            part += np.multiply(vector[block], factor, out=product, dtype=np.float64)
    return total


def _changes(updates: Sequence[Vector], at: Vector) -> Iterator[Array]:
    """Yield the updates minus `at` in blocks of columns, with one row for each update."""
    for block in _blocks(at.size, len(updates)):
        before = at[block]
        changes: Array = np.empty((len(updates), before.size), np.result_type(*updates))
        for change, update in zip(changes, updates, strict=True):
            np.subtract(update[block], before, out=change)
        yield changes


def _middle(updates: Sequence[Vector], cut: int) -> Vector:
    """The mean of each column without its `cut` lowest and highest values."""
    several = len(updates)
    steps = list(_network(several))
    found = np.zeros(updates[0].size)
    for block in _blocks(found.size, several):
        rows: list[Array] = [each[block].copy() for each in updates]
        spare = np.empty_like(rows[0])
        for low, high in steps:
            np.minimum(rows[low], rows[high], out=spare)
            np.maximum(rows[low], rows[high], out=rows[high])
            rows[low], spare = spare, rows[low]
        part = found[block]
        for row in rows[cut : several - cut]:
            part += row
        part /= several - 2 * cut
    return found


def _network(size: int) -> Iterator[tuple[int, int]]:
    """Yield the compare-and-exchange pairs of a sorting network for `size` rows.

    Comparing whole rows is many times faster than sorting each column. This is Batcher's merge exchange (Knuth, The Art
    of Computer Programming 3, 5.2.2, algorithm M).
    """
    top = 1 << max(size - 1, 0).bit_length() >> 1
    step = top
    while step:
        yield from ((low, low + step) for low in range(size - step) if not low & step)
        merge = top
        while merge > step:
            apart = merge - step
            yield from ((low, low + apart) for low in range(size - apart) if low & step)
            merge >>= 1
        step >>= 1
