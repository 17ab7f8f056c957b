"""The messages of a round with encrypted changes, and how changes become integers.

A message is a byte that names the step, and then:

======= ============================================ =====================================================
step    to the learner                               its answer
======= ============================================ =====================================================
KEY     nothing                                      a public key, to seal for it
MAKE    the public keys of all; to one learner       the round's key sealed for each, then the locked cipher key
FIT     the sealed key, the locked cipher key        `POWER`: samples * largest change is less than 2^power
ENCRYPT `POWER`: what the integers count is 2^power  the ciphertext of samples * change and of the samples
DECRYPT the ciphertext of the sum; to one learner    the sum, int32
======= ============================================ =====================================================
"""

from __future__ import annotations

from struct import Struct

import numpy as np
from numpy.typing import NDArray

from ..._weights import Vector

KEY, MAKE, FIT, ENCRYPT, DECRYPT = b"k", b"m", b"f", b"e", b"d"
POWER = Struct("<h")
LOWEST, HIGHEST = -1074, 1024
"""The powers of two among floats. A change of nothing but zeros has the lowest."""

PUBLIC_BYTES = 32
SEALED_BYTES = 80
"""A key of 32 bytes, sealed for one learner."""
BITS = 30
"""What a sum of integers may have, without the sign."""
COUNTERS = 2
"""Integers after the weights: the samples' lower 20 bits, and the others."""


def power(scaled: Vector) -> int:
    """The least power of two above all numbers."""
    largest = float(np.abs(scaled).max(initial=0.0))
    return int(np.frexp(largest)[1]) if largest else LOWEST


def unit(powers: list[int]) -> int:
    """The power of two that the integers count, so that the sum of all learners' fits."""
    return max(powers) - BITS + (len(powers) - 1).bit_length()


def to_integers(scaled: Vector, samples: int, counted: int) -> NDArray[np.int64]:
    """samples * change in units of 2^counted, and the samples. Raises `ValueError` if it can't be added."""
    if power(scaled) - counted > BITS or not 0 < samples < 1 << 40:
        raise ValueError(f"a change of {samples} samples does not fit in units of 2^{counted}")
    numbers = np.rint(np.ldexp(scaled, -counted)).astype(np.int64)
    return np.append(numbers, (samples & 0xFFFFF, samples >> 20))


def from_integers(total: NDArray[np.int32], counted: int) -> tuple[Vector, int]:
    """The sum of samples * change, and that of the samples."""
    low, high = (int(each) for each in total[-COUNTERS:])
    return np.ldexp(total[:-COUNTERS].astype(np.float64), counted), low + (high << 20)
