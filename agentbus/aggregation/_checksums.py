"""Decide whether a node's mass contains an equal share of every member's contribution.

Counting rounds cannot show this, because a round may reach nobody, or the same few nodes again. Each node therefore
also contributes a few pseudo-random numbers, which any node can compute from the member list. Exchanges treat all
components of a mass alike. If these known sums come out right, the unknown sums are right too. A member that is
missing, underweighted or counted twice changes each checksum by a random amount.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from hashlib import blake2b
from math import fsum, sqrt
from struct import unpack

from ._model import CHECKSUMS, ROOT, WEIGHT, Key, Mass

MAX_ERROR = 0.01
"""Whatever the precision, a checksum must reveal a single missing member."""
MIN_ERROR = 1e-11
"""Rounding errors must not keep an epoch from settling."""


def checksums(lives: Mapping[str, int]) -> Mass:
    """Return the total weight and the checksums of these nodes."""
    columns = zip(*map(_numbers, lives, lives.values(), strict=False), strict=True)
    return {WEIGHT: float(len(lives)), **dict(zip(CHECKSUMS, map(fsum, columns), strict=True))}


def has_mixed(held: Mapping[Key, float], expected: Mass, precision: float) -> bool:
    """Return whether `held` is a share of a fleet with the `expected` checksums and one root."""
    share = held[WEIGHT] / expected[WEIGHT]
    allowed = share * min(MAX_ERROR, max(MIN_ERROR, precision) * sqrt(expected[WEIGHT]))
    return all(abs(held.get(key, 0.0) - share * total) < allowed for key, total in (*expected.items(), (ROOT, 1.0)))


@lru_cache(maxsize=4096)
def _numbers(name: str, life: int) -> tuple[float, ...]:
    """Return a node's part of each checksum, between -2 and 2."""
    digest = blake2b(f"{name}@{life}".encode(), digest_size=4 * len(CHECKSUMS)).digest()
    return tuple(number / 2**30 for number in unpack(f">{len(CHECKSUMS)}i", digest))
