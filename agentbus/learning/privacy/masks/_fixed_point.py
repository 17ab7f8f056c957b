"""Changes as whole numbers modulo 2^32, which masks hide and sums keep exact. Pure.

The scale is a power of two, and the largest at which the sum of all learners still fits. So nothing is clipped. With
n learners each weight of the mean is within about n * 2^-30 of the largest change: for ten, better than float32 has it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from math import frexp, isfinite
from typing import TypeAlias

import numpy as np
from cryptography.hazmat.primitives.ciphers import CipherContext
from numpy.typing import NDArray

from ..._weights import Vector

Words: TypeAlias = NDArray[np.uint32]
WORD = np.dtype("<u4")
LIMBS = 3
"""Words after the weights, that hold the number of samples: 16 bits each, so that 65,536 learners can be summed."""
BLOCK = 1 << 15
"""Words that are worked on at once: with a stream's block they fit the cache of a core."""
SPARE = 4
"""Words that a cipher wants free after its output: one block of AES."""
EXTREME = 512
"""Powers of two from -512 to 512 are told apart: beyond them, changes count as nothing or are refused."""


def exponent(change: Vector, samples: int) -> int:
    """The smallest power of two above samples * |change|. Raises `ValueError` if that is infinite or not a number."""
    if not 0 < samples < 1 << 16 * LIMBS:
        raise ValueError(f"{samples} samples")
    top = samples * max(float(change.max(initial=0)), -float(change.min(initial=0)))
    if not isfinite(top) or top >= 2.0**EXTREME:
        raise ValueError("not finite")
    return max(frexp(top)[1], -EXTREME) if top else -EXTREME


def scale(exponents: Sequence[int]) -> int:
    """The power of two by which all learners multiply, given the `exponent` of each."""
    room = 2**31 - 1 - len(exponents)  # rounding adds up to a half for each
    return frexp(room / sum(2.0**each for each in exponents))[1] - 1


def words(change: Vector, samples: int, power: int) -> Words:
    """samples * change * 2^power, rounded, and after it the number of samples."""
    found = np.empty(change.size + LIMBS, WORD)
    signed, factor, wide = found.view("<i4"), samples * 2.0**power, np.empty(BLOCK)
    for at in range(0, change.size, BLOCK):
        part = change[at : at + BLOCK]
        product = np.multiply(part, factor, out=wide[: part.size], dtype=np.float64)
        signed[at : at + part.size] = np.rint(product, out=product)
    found[change.size :] = [samples >> 16 * limb & 0xFFFF for limb in range(LIMBS)]
    return found


def numbers(total: Words, power: int) -> tuple[Vector, int]:
    """What a sum of `words` stands for: the sum of samples * change, and that of the samples."""
    samples = sum(int(limb) << 16 * at for at, limb in enumerate(total[-LIMBS:]))
    return total[:-LIMBS].view("<i4") * 2.0**-power, samples


def mask(total: Words, plus: Iterable[CipherContext], minus: Iterable[CipherContext]) -> None:
    """Adds the key streams of some ciphers to `total`, and subtracts those of others, in place."""
    ways = [(np.add, stream) for stream in plus] + [(np.subtract, stream) for stream in minus]
    longest = min(BLOCK, total.size)
    zeros, random = memoryview(bytes(longest * WORD.itemsize)), np.empty(longest + SPARE, WORD)
    for at in range(0, total.size, BLOCK):
        part = total[at : at + BLOCK]
        for change, stream in ways:
            stream.update_into(zeros[: part.nbytes], random.data.cast("B"))
            change(part, random[: part.size], out=part)
