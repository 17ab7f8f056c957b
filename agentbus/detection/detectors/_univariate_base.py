"""The base class of univariate detectors. It handles NaN and infinity, and stores the state as floats."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from copy import deepcopy
from math import isnan
from typing import ClassVar

from ._interface import SnapshotInvalid, Value, number
from ._snapshot_format import DetectorStateReader, DetectorStateWriter

HUGE = 1e150
"""Numbers, including infinity, are clipped to this magnitude, so that their squares are finite."""
WARM = 24
"""The number of warm-up records, all of which score 0."""


class UnivariateDetector(ABC):
    """A detector that scores one number per record. NaN marks a missing reading, which scores 0 and is not learned."""

    NAME: str
    VERSION: ClassVar[int] = 1

    def score(self, timestamp_s: float, value: Value, /) -> float:
        """See `Detector.score`."""
        x = value if isinstance(value, float) else number(value)
        if not -HUGE < x < HUGE:
            if isnan(x):
                return 0.0
            x = min(HUGE, max(-HUGE, x))
        return self.next(timestamp_s, x)

    @abstractmethod
    def next(self, timestamp_s: float, x: float) -> float:
        """Score a number between ``-HUGE`` and ``HUGE``, and then learn from it."""

    @abstractmethod
    def settings(self) -> Sequence[float]:
        """Return the detector's settings. Only a detector with the same settings can restore its snapshots."""

    @abstractmethod
    def state(self) -> Sequence[float]:
        """Return the learned state as a sequence of floats."""

    @abstractmethod
    def become(self, state: Sequence[float]) -> None:
        """Load a result of `state`. Raises `ValueError` for an invalid state, which leaves the detector unusable."""

    def snapshot(self) -> bytes:
        """See `Detector.snapshot`."""
        out = DetectorStateWriter(self.NAME, self.VERSION)
        out.reals(self.settings())
        out.reals(self.state())
        return out.done()

    def restore(self, snapshot: bytes, /) -> None:
        """See `Detector.restore`."""
        source = DetectorStateReader(snapshot, self.NAME, self.VERSION)
        settings, state = source.reals(), source.reals()
        source.done()
        if settings != list(self.settings()):
            raise SnapshotInvalid(
                f"the snapshot of {self.NAME!r} was made with {settings}, not {list(self.settings())}. "
                "Restore it with a detector that has the same settings"
            )
        fresh = deepcopy(self)
        try:
            fresh.become(state)
        except ValueError, OverflowError:
            raise SnapshotInvalid(
                f"the snapshot of {self.NAME!r} has the wrong size. Use an earlier snapshot"
            ) from None
        vars(self).update(vars(fresh))
