"""The stored form of what a stream has learned. Its size is bounded, which bounds the storage of a fleet.

Each series is stored as an offset, a unit, and a 16-bit float for each slot. Format 2 appends the learned means and the
open incidents to format 1.
"""

from __future__ import annotations

import struct
from array import array
from collections.abc import Sequence
from dataclasses import astuple
from math import copysign, exp, frexp, isfinite, isinf, isnan, ldexp, log, nan
from typing import NamedTuple
from zlib import crc32

from google.protobuf.message import DecodeError

from . import _daily_profile, _level_archive
from ._bursts import BurstModel
from ._codec import Incident, decode_incident, encode_incident
from ._departure import SUMS, LearnedMeans, NormalLevel
from ._model import IncidentRecord
from ._noise import NoiseModel
from ._slot_history import SlotSeries, unknown_series

FORMAT = 2
MAX_INCIDENT_BYTES = 2048
_HEAD = struct.Struct("<BddI?x")
_SERIES = [
    struct.Struct(f"<dd{length}e") for length in (2 * _level_archive.SLOTS, _daily_profile.SLOTS, _daily_profile.SLOTS)
]
_FIRST_FORMAT_BYTES = _HEAD.size + sum(each.size for each in _SERIES)
_SLOT_SERIES = struct.Struct(f"<{_level_archive.SLOTS}H")
_SCALARS = struct.Struct("<ddQddI" + "dddd" + 2 * "ddQ" + SUMS * "d" + "ddd")
_SECOND_FORMAT_BYTES = _FIRST_FORMAT_BYTES + len(SlotSeries._fields) * _SLOT_SERIES.size + _SCALARS.size
_CHECKSUM_BYTES = 4
_STEPS = 64
"""The codes of `_compress` for each factor of e."""
_LARGEST = 60_000.0
"""Outliers are clipped to this many units, which fit into 16 bits."""


class StreamProfile(NamedTuple):
    """What a stream has learned. All series start with their oldest slot.

    Attributes:
        slot, lows, highs: The last slot and the levels of the `LevelArchive`.
        half_hour, means, variances: The last slot and the contents of the two instances of `DailyProfile`.
        most_repeats, rests_at_zero: The repetitions that do not mean that the stream is stuck.
        learned: The normal means. Format 1 has only their history.
        regularity, longest_gap, missed: How the readings arrive, as `RecordBatcher` and `SilenceDetector` define it.
        incident: The open incident of the metric, so that it survives a restart of all nodes.
    """

    slot: int
    lows: Sequence[float]
    highs: Sequence[float]
    half_hour: int
    means: Sequence[float]
    variances: Sequence[float]
    most_repeats: int = 0
    rests_at_zero: bool = False
    learned: LearnedMeans | None = None
    regularity: float = 1.0
    longest_gap: float = 0.0
    missed: float = 0.0
    incident: IncidentRecord | None = None


def encode_profile(profile: StreamProfile, owner: bytes) -> bytes:
    """Encode a profile. The checksum includes `owner`, so that no other stream mistakes the profile for its own."""
    repeats = min(profile.most_repeats, 0xFFFF_FFFF)
    head = _HEAD.pack(FORMAT, profile.slot, profile.half_hour, repeats, profile.rests_at_zero)
    series = ([*profile.lows, *profile.highs], profile.means, profile.variances)
    first_part = head + b"".join(map(_pack, _SERIES, series, strict=False))
    slots, normal, noise, bursts, sums = profile.learned or _untrained(unknown_series())
    learned = [number for each in (normal, noise, *bursts) for number in astuple(each)]
    scalars = _SCALARS.pack(*learned, *sums, profile.regularity, profile.longest_gap, profile.missed)
    second_part = b"".join(_SLOT_SERIES.pack(*_compress(each)) for each in slots) + scalars
    return with_checksum(first_part + second_part + _encode_incident(profile.incident), owner)


def decode_profile(data: bytes, owner: bytes) -> StreamProfile | None:
    """Return None if the data is damaged, has another format, or belongs to another owner."""
    body = verified(data, owner)
    is_first = len(body) == _FIRST_FORMAT_BYTES and body[0] == 1
    if not is_first and not (len(body) >= _SECOND_FORMAT_BYTES and body[0] == FORMAT):
        return None
    _, slot, half_hour, repeats, rests_at_zero = _HEAD.unpack_from(body)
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
    profile = StreamProfile(int(slot), lows, highs, int(half_hour), means, variances, repeats, rests_at_zero)
    return _with_derived_means(profile) if is_first else _with_second_part(profile, body)


def _with_second_part(profile: StreamProfile, body: bytes) -> StreamProfile | None:
    *starts, end = range(_FIRST_FORMAT_BYTES, _SECOND_FORMAT_BYTES, _SLOT_SERIES.size)
    slots = SlotSeries(*(array("d", map(_expand, _SLOT_SERIES.unpack_from(body, start))) for start in starts))
    *scalars, regularity, longest_gap, missed = _SCALARS.unpack_from(body, end)
    bursts = BurstModel(*scalars[10:12]), BurstModel(*scalars[13:15])
    learned = LearnedMeans(slots, NormalLevel(*scalars[:6]), NoiseModel(*scalars[6:10]), bursts, scalars[16:])
    if not all(map(isfinite, [*scalars, missed])) or learned.noise.unit <= 0:
        return None
    try:
        incident = decode_incident(Incident.FromString(body[_SECOND_FORMAT_BYTES:]))
    except DecodeError:
        return None
    return profile._replace(
        learned=learned, regularity=regularity, longest_gap=longest_gap, missed=missed, incident=incident
    )


def _with_derived_means(profile: StreamProfile) -> StreamProfile:
    """Format 1 has no means, so the middle between the lowest and the highest level of a slot stands in for them."""
    slots = unknown_series()
    slots.means[:] = array(
        "d", [max((low + high) / 2, 0.0) for low, high in zip(profile.lows, profile.highs, strict=True)]
    )
    return profile._replace(learned=_untrained(slots))


def _untrained(slots: SlotSeries) -> LearnedMeans:
    return LearnedMeans(slots, NormalLevel(), NoiseModel(), (BurstModel(), BurstModel()))


def _encode_incident(incident: IncidentRecord | None) -> bytes:
    """The incident of a large fleet is stored with fewer nodes."""
    if incident is None:
        return b""
    message = encode_incident(incident)
    while message.ByteSize() > MAX_INCIDENT_BYTES and message.nodes:
        del message.nodes[len(message.nodes) // 2 :]
    return message.SerializeToString() if message.nodes else b""


def _compress(values: Sequence[float]) -> list[int]:
    """Return 16-bit codes. This avoids a call for each value, because a profile has thousands and is stored often."""
    return [
        0 if isnan(each) else round(_STEPS * log(each)) + 0x4000 if 1e-100 < each < 1e100 else _code(each)
        for each in values
    ]


def _code(value: float) -> int:
    """Return a code with a sign and a logarithm, whose error is at most 1%. 0 stands for NaN, and 1 for 0."""
    if not value:
        return 1
    return min(max(round(_STEPS * log(abs(value))) + 0x4000, 2), 0x7FFF) | (0x8000 if value < 0 else 0)


def _expand(code: int) -> float:
    if code < 2:
        return 0.0 if code else nan
    return (-1 if code & 0x8000 else 1) * exp(((code & 0x7FFF) - 0x4000) / _STEPS)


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
