"""Encode floats as several 32-bit words, so that secure aggregation can add them without losing small values. No I/O.

Both schemes add 32-bit integers, whose unit follows from the largest change in the sum. One such word would round an
interest rate to zero beside a squared income. Each further word therefore holds what the previous word has rounded
off, in a smaller unit. The words of all learners are added separately, so no carry passes between them.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import ceil, ldexp
from struct import Struct
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from .._weight_serialization import Vector

FIRST_BITS = 30
"""The bits of a sum that its first word holds, without the sign."""
MOST_WORDS = 16
FORMAT = Struct("<BB")
"""A `FixedPoint` in a message."""


class FixedPoint(NamedTuple):
    """The encoding of one sum.

    Attributes:
        words: the number of words for each value.
        bits: the bits in each word after the first. The remaining bits are room for the sum over all learners.
    """

    words: int
    bits: int

    @classmethod
    def of(cls, precision: int, learners: int) -> FixedPoint:
        """Choose an encoding in which the mean is within about 2^-precision of the largest change."""
        room = (learners - 1).bit_length()
        bits = 31 - room
        return cls(1 + ceil((precision + room - FIRST_BITS) / bits), bits)

    @classmethod
    def read(cls, data: bytes) -> FixedPoint:
        """Decode `FORMAT`. Raises `ValueError` if the encoding is invalid."""
        words, bits = FORMAT.unpack(data)
        if not 0 < words <= MOST_WORDS or not 0 < bits < 32:
            raise ValueError(f"an encoding with {words} words of {bits} bits")
        return cls(words, bits)

    def split(self, values: Vector) -> Iterator[Vector]:
        """Yield the words as whole floats. `values` is a float64 array in units of the first word, and is destroyed."""
        for _ in range(self.words):
            word = np.rint(values)
            yield word
            values -= word
            values *= 2.0**self.bits

    def join(self, words: NDArray[np.int32], exponent: int) -> Vector:
        """Decode a sum that has all first words, then all second words, and so on. The first unit is 2^exponent."""
        rows = words.reshape(self.words, -1)
        total = np.zeros(rows.shape[1])
        for row in rows[::-1]:
            total *= 2.0**-self.bits
            total += row
        return np.ldexp(total, exponent, out=total)

    def error(self, exponent: int, learners: int) -> float:
        """Return the largest rounding error of a sum, which is half of the last word's unit for each learner."""
        return ldexp(learners / 2, exponent - (self.words - 1) * self.bits)
