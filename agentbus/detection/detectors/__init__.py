"""Streaming anomaly detectors. Each scores a record, then learns from it, and can save its state as bytes.

    detector = make("default")
    score = detector.score(timestamp_s, value)      # from 0 (normal) to 1
    elsewhere.restore(detector.snapshot())

`Detector` is the common interface, and `DETECTORS` lists the built-in detectors.
"""

from __future__ import annotations

from ._ensembles import EachValue, Together, best, default
from ._ewma import ZScore
from ._factory import DETECTORS, make
from ._half_space_trees import HalfSpaceTrees
from ._interface import BadRecord, Detector, ExtraMissing, SnapshotInvalid, UnknownDetector, Value
from ._out_of_range import DayOutOfRange, MeanOutOfRange, OutOfRange
from ._relative_entropy import RelativeEntropy
from ._river_adapter import RiverModel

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
