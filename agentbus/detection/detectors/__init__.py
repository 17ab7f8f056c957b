"""Streaming anomaly detectors. Each scores a record, then learns from it, and can save its state as bytes.

    detector = make("default")
    score = detector.score(timestamp_s, value)      # from 0 (normal) to 1
    elsewhere.restore(detector.snapshot())

`Detector` is the common interface, and `DETECTORS` lists the built-in detectors.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import MappingProxyType

from ._ensembles import EachValue, Together, best, default
from ._ewma import ZScore
from ._half_space_trees import HalfSpaceTrees
from ._interface import BadRecord, Detector, ExtraMissing, SnapshotInvalid, UnknownDetector, Value
from ._out_of_range import DayOutOfRange, MeanOutOfRange, OutOfRange
from ._relative_entropy import RelativeEntropy
from ._river_adapter import RiverModel, gaussian

__all__ = [
    "DETECTORS",
    "BadRecord",
    "DayOutOfRange",
    "Detector",
    "EachValue",
    "ExtraMissing",
    "HalfSpaceTrees",
    "MeanOutOfRange",
    "OutOfRange",
    "RelativeEntropy",
    "RiverModel",
    "SnapshotInvalid",
    "Together",
    "UnknownDetector",
    "Value",
    "ZScore",
    "best",
    "default",
    "make",
]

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
"""The factory of each built-in detector, by name."""
OF_SEVERAL = frozenset({"half-space-trees"})
"""The multivariate detectors, which score all values of a record together."""


def make(name: str, values: int = 1) -> Detector:
    """Create the named detector for records with `values` values. A univariate detector is created per value.

    Raises:
        UnknownDetector: no detector has that name.
        ExtraMissing: the detector needs a package that is not installed.
    """
    factory = DETECTORS.get(name)
    if factory is None:
        raise UnknownDetector(f"no detector is called {name!r}; there are {', '.join(DETECTORS)}")
    return factory() if values == 1 or name in OF_SEVERAL else EachValue(factory)
