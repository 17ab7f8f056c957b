"""Find the arrays whose small values secure aggregation rounds off. No I/O.

Both schemes add 32-bit integers whose unit follows from the largest change in the sum. Only a learner can distinguish a
small value from a true zero, and reporting that to the coordinator would reveal something about a single update. Each
learner therefore checks its own update, and the coordinator checks only whether the sum is very coarse.

Ordinary training also produces tiny values, which must not cause a warning: a few weights of a large array are near
zero by chance, and a weight without a gradient collects the rounding errors of floating-point arithmetic.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

import numpy as np

from .._weight_layout import ArrayKind, ModelLayout
from .._weight_serialization import Vector

SMALL = 2e-7
"""A value below this fraction of the largest change can be wrong by 1% or more."""
RARE = 0.01
"""Up to this fraction of an array's values may be small by chance."""
TINY = 1e-6
"""Values below this size are reported only if they make up half of an array's changed values."""
FLOAT_ERROR = 100
"""The rounding errors of training, in machine epsilons of the largest change."""
COARSE = 1e6
"""The change above which the coordinator assumes that the zeros in a sum were rounded."""


class _SummedArray(NamedTuple):
    """The absolute new values and changes of an array, and the largest change in its sum, in the units of that sum."""

    place: int
    values: Vector
    changes: Vector
    largest: float


def rounded_in_update(layout: ModelLayout, at: Vector, change: Vector) -> Iterator[int]:
    """Yield the positions of the arrays in which one learner's update has values that are too small."""
    for place, values, changes, largest in _arrays(layout, at, change):
        small = values[(values < SMALL * largest) & (changes > 0)]
        if not small.size:
            continue
        changed = np.count_nonzero(changes)
        epsilon = float(np.finfo(np.result_type(layout.forms[place].dtype, np.float16)).eps)
        significant = np.count_nonzero(small >= TINY)
        above_float_error = np.count_nonzero(small > FLOAT_ERROR * epsilon * largest)
        if significant >= RARE * changed or 2 * above_float_error >= changed:
            yield place


def rounded_in_sum(layout: ModelLayout, at: Vector, change: Vector) -> Iterator[int]:
    """Yield the positions of the arrays that have small values or zeros after a very large mean change."""
    for place, values, _, largest in _arrays(layout, at, change):
        if largest > COARSE and np.count_nonzero(values < SMALL * largest) > RARE * values.size:
            yield place


def _arrays(layout: ModelLayout, at: Vector, change: Vector) -> Iterator[_SummedArray]:
    values = layout.split(np.abs(at + change))
    changes = layout.split(np.abs(change))
    before = layout.split(at)
    trained = [place for place in layout.shared if layout.kinds[place] is ArrayKind.TRAINED]
    measured = [place for place in layout.shared if layout.kinds[place] is not ArrayKind.TRAINED]
    for place in measured:  # These arrays have a sum of their own, which is relative to their current values.
        units = np.maximum(np.abs(before[place]), 1.0)
        values[place] = values[place] / units
        changes[place] = changes[place] / units
    for places in (trained, measured):
        largest = max((float(changes[place].max(initial=0.0)) for place in places), default=0.0)
        for place in places:
            yield _SummedArray(place, values[place], changes[place], largest)


class ResolutionWarning:
    """Warns once for each training."""

    def __init__(self) -> None:
        self._training: int | None = None  # the last training with a warning

    def report(self, training: int, layout: ModelLayout, places: Iterable[int], warn: Callable[..., object]) -> None:
        """Name the arrays at these positions, if there are any."""
        if training != self._training and (rounded := sorted(places)):
            self._training = training
            warn(
                "some values are too small for the resolution of secure aggregation, and may be rounded to zero",
                arrays=[layout.names[place] if layout.names else place for place in rounded],
                remedy="scale the features or the values to similar sizes",
            )
