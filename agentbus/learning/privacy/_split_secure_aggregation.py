"""Secure aggregation of trained numbers and statistics in two separate sums. No I/O.

`masks` and `homomorphic` add fixed-point numbers, whose scale follows from the largest change. The running variance of
an unscaled input can change by 1e8 in a round, which would cost every trained change its precision. The classes here
therefore run a scheme twice within the same steps, and each message holds the two messages of the scheme. The second
sum counts each statistic relative to its current size, so that a large statistic does not round off small ones.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from struct import Struct
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from .._weight_serialization import Vector
from ._resolution import DOUBLE

if TYPE_CHECKING:
    from . import Scheme, SchemeClient, SchemeServer

LENGTH = Struct("<Q")
"""Precedes a message, and gives the length of its first part."""


class TwoSumsServer:
    """The coordinator's side of one round: see `SchemeServer`. It raises the errors of `Scheme.server`.

    Args:
        scheme: hides both sums.
        names: the learners.
        at: the vector with which the round starts.
        trained: the mask of the trained numbers in the vector.
        precision: as in `Scheme.server`. The statistics are few, so they get at least the precision of float64.
    """

    def __init__(
        self, scheme: Scheme, names: Sequence[str], at: Vector, trained: NDArray[np.bool_], precision: int
    ) -> None:
        self._trained, self._units = trained, _units(at, trained)
        self._first: SchemeServer = scheme.server(names, at.size - self._units.size, precision)
        self._second: SchemeServer = scheme.server(names, self._units.size, max(precision, DOUBLE))

    @property
    def fits(self) -> bool:
        """Whether the learners train in this step."""
        return self._first.fits

    @property
    def counted(self) -> Sequence[str]:
        """The learners whose changes are in both sums."""
        return self._first.counted

    @property
    def left_out(self) -> Mapping[str, str]:
        """The other learners, with the reasons."""
        return self._first.left_out

    def ask(self) -> Mapping[str, bytes] | None:
        """Return the messages of the next step, or None when the sums are complete."""
        first, second = self._first.ask(), self._second.ask()
        if first is None or second is None:
            return None
        return {name: _join(message, second[name]) for name, message in first.items()}

    def take(self, answers: Mapping[str, bytes]) -> None:
        """Process the answers of a step. Raises `ValueError` if the round cannot continue."""
        parts = {name: split(answer) for name, answer in answers.items()}
        self._first.take({name: first for name, (first, _) in parts.items()})
        self._second.take({name: second for name, (_, second) in parts.items()})
        if differing := set(self._first.ask() or ()) ^ set(self._second.ask() or ()):
            raise ValueError(f"the answer of {', '.join(sorted(differing))} is valid for only one of the two sums")
        if set(self._first.counted) != set(self._second.counted):
            raise ValueError("the two sums have different learners")

    def total(self) -> tuple[Vector, int]:
        """Return the sum of samples * change, and the sum of the samples."""
        total = np.empty(self._trained.size)
        total[self._trained], samples = self._first.total()
        total[~self._trained] = self._second.total()[0] * self._units
        return total, samples

    def error(self) -> Vector:
        """Return the largest rounding error of each number in `total`."""
        error = np.empty(self._trained.size)
        error[self._trained] = self._first.error()
        error[~self._trained] = self._second.error() * self._units
        return error


class TwoSumsClient:
    """A learner's side of one round: see `SchemeClient`.

    Args:
        client: creates a learner's side of the scheme.
        at: the vector with which the round starts.
        trained: the mask of the trained numbers in the vector.
    """

    def __init__(self, client: Callable[[], SchemeClient], at: Vector, trained: NDArray[np.bool_]) -> None:
        self._trained, self._units = trained, _units(at, trained)
        self._first, self._second = client(), client()

    def answer(self, data: bytes, change: Vector | None = None, samples: int = 0) -> bytes:
        """Answer one message. Raises `ValueError` if the scheme refuses one of its parts."""
        first, second = split(data)
        if change is None:
            return _join(self._first.answer(first), self._second.answer(second))
        return _join(
            self._first.answer(first, change[self._trained], samples),
            self._second.answer(second, change[~self._trained] / self._units, samples),
        )


def _units(at: Vector, trained: NDArray[np.bool_]) -> Vector:
    return np.maximum(np.abs(at[~trained]), 1.0, dtype=np.float64)


def _join(first: bytes, second: bytes) -> bytes:
    return b"".join((LENGTH.pack(len(first)), first, second))


def split(data: bytes) -> tuple[bytes, bytes]:
    """Split a message. A damaged message gives parts that the scheme refuses."""
    end = LENGTH.size + int.from_bytes(data[: LENGTH.size], "little")
    return data[LENGTH.size : end], data[end:]
