"""The stored form of what a stream has learned. It has a fixed size, which bounds the storage of a fleet.

Each series is stored as an offset, a unit, and a 16-bit float for each slot.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from math import copysign, frexp, isfinite, isinf, ldexp
from typing import NamedTuple
from zlib import crc32

from . import _daily_profile, _level_archive

FORMAT = 1
_HEAD = struct.Struct("<BddI??")
_SERIES = [
    struct.Struct(f"<dd{length}e") for length in (2 * _level_archive.SLOTS, _daily_profile.SLOTS, _daily_profile.SLOTS)
]
_CHECKSUM_BYTES = 4
_LARGEST = 60_000.0
"""Outliers are clipped to this many units, which fit into 16 bits."""


class StreamProfile(NamedTuple):
    """What a stream has learned. All series start with their oldest slot.

    Attributes:
        slot, lows, highs: The last slot and the levels of the `LevelArchive`.
        half_hour, means, variances: The last slot and the contents of the two instances of `DailyProfile`.
        is_falling: Whether an outage had just begun, so that it may not have been reported.
        most_repeats, rests_at_zero: The repetitions that do not mean that the stream is stuck.
    """

    slot: int
    lows: Sequence[float]
    highs: Sequence[float]
    half_hour: int
    means: Sequence[float]
    variances: Sequence[float]
    is_falling: bool
    most_repeats: int = 0
    rests_at_zero: bool = False


def encode_profile(profile: StreamProfile, owner: bytes) -> bytes:
    """Encode a profile. The checksum includes `owner`, so that no other stream mistakes the profile for its own."""
    repeats = min(profile.most_repeats, 0xFFFF_FFFF)
    head = _HEAD.pack(FORMAT, profile.slot, profile.half_hour, repeats, profile.rests_at_zero, profile.is_falling)
    series = ([*profile.lows, *profile.highs], profile.means, profile.variances)
    return with_checksum(head + b"".join(map(_pack, _SERIES, series, strict=False)), owner)


def decode_profile(data: bytes, owner: bytes) -> StreamProfile | None:
    """Return None if the data is damaged, has another format, or belongs to another owner."""
    body = verified(data, owner)
    if len(body) != _HEAD.size + sum(each.size for each in _SERIES) or body[0] != FORMAT:
        return None
    _, slot, half_hour, repeats, rests_at_zero, is_falling = _HEAD.unpack_from(body)
    position = _HEAD.size
    series: list[list[float]] = []
    for layout in _SERIES:
        offset, unit, *numbers = layout.unpack_from(body, position)
        series.append([offset + unit * each for each in numbers])
        position += layout.size
    levels, means, variances = series
    if not isfinite(slot + half_hour) or any(map(isinf, levels + means)) or any(each < 0 for each in variances):
        return None
    lows, highs = levels[: _level_archive.SLOTS], levels[_level_archive.SLOTS :]
    return StreamProfile(int(slot), lows, highs, int(half_hour), means, variances, is_falling, repeats, rests_at_zero)


def with_checksum(body: bytes, owner: bytes = b"") -> bytes:
    return body + crc32(owner + body).to_bytes(_CHECKSUM_BYTES, "little")


def verified(data: bytes, owner: bytes = b"") -> bytes:
    """Return the data without its checksum, or no bytes if the checksum is wrong."""
    body = data[:-_CHECKSUM_BYTES]
    return body if with_checksum(body, owner) == data else b""


def _pack(layout: struct.Struct, values: Sequence[float]) -> bytes:
    known = list(filter(isfinite, values))
    offset = min(known, key=abs, default=0.0)
    farthest = max(max(known) - offset, offset - min(known)) if known else 0.0
    distances = sorted([abs(each - offset) for each in known[::7] if each != offset]) or [farthest]
    # With a power of two, storing a restored profile again adds no rounding error.
    unit = ldexp(0.5, frexp(distances[len(distances) * 9 // 10])[1])
    numbers = [(each - offset) / unit for each in values]
    if farthest > _LARGEST * unit:
        numbers = [copysign(_LARGEST, each) if abs(each) > _LARGEST else each for each in numbers]
    return layout.pack(offset, unit, *numbers)
