"""The number of a field, derived from its name. Pure.

Stored messages hold these numbers: the rule belongs to the format (docs/wire.md) and never changes.
"""

from __future__ import annotations

from functools import lru_cache
from hashlib import sha256

FIRST, LAST = 2_048, 262_143
"""The range of derived numbers, in which every tag takes three bytes."""
RESERVED = range(19_000, 20_000)
"""Numbers that protobuf reserves."""
PLACES = LAST - FIRST + 1 - len(RESERVED)


@lru_cache(4096)
def number_of(name: str) -> int:
    """Derive the number of a field from its name.

    The first eight bytes of the name's SHA-256 hash are read as a big-endian integer, modulo the count of available
    numbers. Stored messages contain these numbers, so the rule is part of the wire format (docs/wire.md) and must never
    change.
    """
    number = FIRST + int.from_bytes(sha256(name.encode()).digest()[:8], "big") % PLACES
    return number if number < RESERVED.start else number + len(RESERVED)
