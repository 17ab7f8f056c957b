"""What both sides of a masked round send: one byte for the step, 15 for the round, and the step's fields. Pure.

| step | the coordinator sends | a learner answers |
|---|---|---|
| 0 | threshold, number of weights | its public keys: for the shares, the pairwise masks and its own mask |
| 1 | the keys of all learners | for each learner, sealed shares of its secrets and its exponent |
| 2 | who is left, and their shares for this learner | the scale, and its masked words |
| 3 | who is left | for each learner of step 2, a share of one of its secrets |

Learners stand for their place among the keys. Who is left is told by one byte, 1 or 0, for each.
"""

from __future__ import annotations

from collections.abc import Collection
from struct import Struct

from ._secret_sharing import SIZE

ROUND = 15
HEAD = 1 + ROUND
"""Together with `POWER` a multiple of 4, as numpy adds words at other places slowly."""
START = Struct("<IQ")
"""Threshold, and number of weights."""
POWER = Struct("<i")
"""An exponent or a scale."""
KEYS = 3 * SIZE
SEALED = 2 * SIZE + POWER.size + 16
"""Two shares, an exponent, and the cipher's tag."""


def slices(data: bytes | memoryview, size: int) -> list[bytes]:
    """The parts of this size. Raises `ValueError` if something is left over."""
    if len(data) % size:
        raise ValueError(f"{len(data)} bytes for parts of {size}")
    return [bytes(data[at : at + size]) for at in range(0, len(data), size)]


def flags(left: Collection[int], among: int) -> bytes:
    """Who is left, as bytes."""
    return bytes(each in left for each in range(among))


def left(data: bytes, threshold: int, of: Collection[int]) -> list[int]:
    """Who is left. Raises `ValueError` if these are fewer than `threshold`, or one of them isn't among `of`."""
    found = [at for at, flag in enumerate(data) if flag]
    if max(data, default=0) > 1 or not set(found) <= set(of):
        raise ValueError("learners that can't be there")
    if len(found) < threshold:
        raise ValueError(f"{len(found)} learners are left, and threshold={threshold}")
    return found
