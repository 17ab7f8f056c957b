"""The number of a field, derived from its name. Pure.

Stored messages hold these numbers: the rule belongs to the format (docs/wire.md) and never changes.
"""

from __future__ import annotations

from functools import lru_cache
from hashlib import sha256

FIRST, LAST = 2_048, 262_143
"""Below `FIRST` a tag takes one or two bytes, above `LAST` four: between them, all fields cost the same three."""
RESERVED = range(19_000, 20_000)
"""Numbers that protobuf keeps for itself."""
PLACES = LAST - FIRST + 1 - len(RESERVED)


@lru_cache(4096)
def number_of(name: str) -> int:
    """The number of the field of that name: SHA-256 of the name, its first eight bytes as a big-endian number, modulo
    the count of numbers there are."""
    number = FIRST + int.from_bytes(sha256(name.encode()).digest()[:8], "big") % PLACES
    return number if number < RESERVED.start else number + len(RESERVED)
