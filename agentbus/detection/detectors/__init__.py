"""Streaming anomaly detectors. A *record* is one data point of a stream, and consists of one or more numbers. A
detector gives each record a score from 0 (normal) to 1, and then learns from the record. A detector can save its state
as bytes, which are called a *snapshot*.

    detector = make("default")
    score = detector.score(timestamp_s, value)      # from 0 (normal) to 1
    elsewhere.restore(detector.snapshot())

`Detector` is the common interface, and `DETECTORS` lists the built-in detectors.

Reference for the Numenta Anomaly Benchmark: A. Lavin, S. Ahmad, ICMLA 2015.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import MappingProxyType

from ._ensembles import EachValue, Together, best, default
from ._ewma import ZScore
from ._half_space_trees import HalfSpaceTrees
from ._interface import BadRecord, Detector, ExtraMissing, SnapshotInvalid, UnknownDetector, Value
from ._novelty import Novelty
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
    "Novelty",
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
        "novelty": Novelty,
        "range": OutOfRange,
        "mean-range": MeanOutOfRange,
        "day-range": DayOutOfRange,
        "ewma": ZScore,
        "entropy": RelativeEntropy,
        "half-space-trees": HalfSpaceTrees,
        "river-gaussian": gaussian,
    }
)
"""Maps the name of each built-in detector to a function or class that creates the detector."""
OF_SEVERAL = frozenset({"half-space-trees"})
"""The multivariate detectors, which score all values of a record together."""


def make(name: str, values: int = 1) -> Detector:
    """Create the detector `name` (a key of `DETECTORS`) for records that consist of `values` numbers each.

    For several numbers, a univariate detector is wrapped in `EachValue`.

    ``range``, ``mean-range`` and ``day-range`` score 0.5 for a value that is outside by 5% of the range, and ``ewma``
    for 14 standard deviations. A snapshot takes 133 bytes for ``default``, 2.5 KB for ``best``, up to 8 KB for
    ``novelty``, and 26 KB for ``half-space-trees``. Only ``day-range``, ``best`` and ``novelty`` use the timestamps.

    ``default``, ``best`` and ``novelty`` clip values to the range from -1e150 to 1e150. They treat NaN as a missing
    reading, which scores 0 and is not learned.

    Raises:
        UnknownDetector: no detector has that name.
        ExtraMissing: the detector needs a package that is not installed.
    """
    factory = DETECTORS.get(name)
    if factory is None:
        raise UnknownDetector(f"no detector is called {name!r}; there are {', '.join(DETECTORS)}")
    return factory() if values == 1 or name in OF_SEVERAL else EachValue(factory)
