"""The messages of secure aggregation by masks, and the fixed-point encoding of changes. No I/O.

A message has one byte for the step, 15 bytes for the round, and then the fields of the step.

| step | the coordinator sends | a learner answers |
|---|---|---|
| 0 | threshold, number of weights, encoding | its public keys: for the shares, the pairwise masks and its own mask |
| 1 | the keys of all learners | for each learner, sealed shares of its secrets and its exponent |
| 2 | who is left, and their shares for this learner | the scale, and its masked words |
| 3 | who is left | for each learner of step 2, a share of one of its secrets |

A learner is identified by its position among the keys. One byte for each learner, 1 or 0, marks those that are left.

Changes become integers modulo 2^32, which masks can hide and which add exactly. The scale is the largest power of two
at which the sum of all learners still fits, so nothing is clipped. Further words hold what the first word has
rounded off: see `FixedPoint`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from math import frexp, isfinite
from struct import Struct

import numpy as np
from cryptography.hazmat.primitives.ciphers import CipherContext
from numpy.typing import NDArray

from ..._weight_serialization import Vector
from .._fixed_point import FORMAT, FixedPoint
from ._secret_sharing import SIZE

ROUND = 15
HEAD = 1 + ROUND
"""The header's size. With `POWER` it is a multiple of 4, because numpy adds unaligned words slowly."""
START = Struct(f"<IQ{FORMAT.size}s")
"""The threshold, the number of weights and the encoding."""
POWER = Struct("<i")
"""An exponent or a scale."""
KEYS = 3 * SIZE
SEALED = 2 * SIZE + POWER.size + 16
"""The size of two shares, an exponent and the cipher's tag."""


def slices(data: bytes | memoryview, size: int) -> list[bytes]:
    """Split data into parts of this size. Raises `ValueError` if bytes are left over."""
    if len(data) % size:
        raise ValueError(f"{len(data)} bytes for parts of {size}")
    return [bytes(data[at : at + size]) for at in range(0, len(data), size)]


def flags(left: Collection[int], among: int) -> bytes:
    """Encode the remaining learners as one byte for each position."""
    return bytes(each in left for each in range(among))


def left(data: bytes, threshold: int, of: Collection[int]) -> list[int]:
    """Decode `flags`. Raises `ValueError` if fewer than `threshold` learners remain, or one is not among `of`."""
    found = [at for at, flag in enumerate(data) if flag]
    if max(data, default=0) > 1 or not set(found) <= set(of):
        raise ValueError("the list of remaining learners is invalid")
    if len(found) < threshold:
        raise ValueError(f"{len(found)} learners are left, and threshold={threshold}")
    return found


type Words = NDArray[np.uint32]
WORD = np.dtype("<u4")
LIMBS = 3
"""The words after the weights that hold the number of samples. Each has 16 bits, so 65,536 learners can be summed."""
BLOCK = 1 << 15
"""How many words are processed at once. Together with a block of key stream, they fit the CPU cache."""
SPARE = 4
"""The free words that the cipher needs after its output: one AES block."""
EXTREME = 512
"""The range of exponents is -512 to 512. Smaller changes count as zero, and larger changes are refused."""


def exponent(change: Vector, samples: int) -> int:
    """Return the smallest exponent with 2^exponent > samples * |change|. Raises `ValueError` if that is not finite."""
    if not 0 < samples < 1 << 16 * LIMBS:
        raise ValueError(f"{samples} samples")
    top = samples * max(float(change.max(initial=0)), -float(change.min(initial=0)))
    if not isfinite(top) or top >= 2.0**EXTREME:
        raise ValueError("not finite")
    return max(frexp(top)[1], -EXTREME) if top else -EXTREME


def scale(exponents: Sequence[int]) -> int:
    """Return the power of two by which all learners multiply, given the `exponent` of each learner."""
    room = 2**31 - 1 - len(exponents)  # rounding adds up to a half for each
    return frexp(room / sum(2.0**each for each in exponents))[1] - 1


def words(change: Vector, samples: int, power: int, encoding: FixedPoint) -> Words:
    """Encode samples * change * 2^power as integers, followed by the number of samples."""
    found = np.empty(change.size * encoding.words + LIMBS, WORD)
    rows = found[:-LIMBS].view("<i4").reshape(encoding.words, change.size)
    for at in range(0, change.size, BLOCK):
        product = np.multiply(change[at : at + BLOCK], samples * 2.0**power, dtype=np.float64)
        for row, word in zip(rows, encoding.split(product), strict=True):
            row[at : at + BLOCK] = word
    found[-LIMBS:] = [samples >> 16 * limb & 0xFFFF for limb in range(LIMBS)]
    return found


def numbers(total: Words, power: int, encoding: FixedPoint) -> tuple[Vector, int]:
    """Decode a sum of `words` into the sum of samples * change and the sum of the samples."""
    samples = sum(int(limb) << 16 * at for at, limb in enumerate(total[-LIMBS:]))
    return encoding.join(total[:-LIMBS].view("<i4"), -power), samples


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
