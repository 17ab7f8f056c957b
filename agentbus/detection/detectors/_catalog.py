"""The detectors by name."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import MappingProxyType

from ._ensembles import EachValue, best, default
from ._ewma import ZScore
from ._half_space_trees import HalfSpaceTrees
from ._model import Detector, UnknownDetector
from ._out_of_range import DayOutOfRange, MeanOutOfRange, OutOfRange
from ._relative_entropy import RelativeEntropy
from ._river_models import gaussian

DETECTORS: Mapping[str, Callable[[], Detector]] = MappingProxyType(
    {
        "default": default,
        "best": best,
        "range": OutOfRange,
        "mean-range": MeanOutOfRange,
        "day-range": DayOutOfRange,
        "ewma": ZScore,
        "entropy": RelativeEntropy,
        "half-space-trees": HalfSpaceTrees,
        "river-gaussian": gaussian,
    }
)
"""Name and factory of each."""
OF_SEVERAL = frozenset({"half-space-trees"})
"""Those that look at all values of a record together."""


def make(name: str, values: int = 1) -> Detector:
    """Makes the detector of that name, for records of so many values. A detector of one number is made for each value.

    Raises:
        UnknownDetector: there is none.
        ExtraMissing: it needs a package that isn't installed.
    """
    factory = DETECTORS.get(name)
    if factory is None:
        raise UnknownDetector(f"no detector is called {name!r}; there are {', '.join(DETECTORS)}")
    return factory() if values == 1 or name in OF_SEVERAL else EachValue(factory)
