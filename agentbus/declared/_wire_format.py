"""Reads and writes protobuf's wire format in Python, for the rare cases that protobuf's own parser cannot handle."""

from __future__ import annotations

from collections.abc import Iterator

from google.protobuf.message import DecodeError

VARINT, FIXED64, LENGTH, GROUP, FIXED32 = 0, 1, 2, 3, 5


def wire_fields(data: bytes) -> Iterator[tuple[int, int, bytes, bytes]]:
    """Yield the number, the wire type, the value and the whole bytes of each field in data that protobuf has parsed."""
    end = 0
    while end < len(data):
        start = end
        tag, value_start = read_varint(data, start)
        wire_type = tag & 7
        if wire_type == VARINT:
            end = read_varint(data, value_start)[1]
        elif wire_type == LENGTH:
            length, value_start = read_varint(data, value_start)
            end = value_start + length
        elif wire_type in (FIXED64, FIXED32):
            end = value_start + (8 if wire_type == FIXED64 else 4)
        else:
            end = len(data)  # a group of proto2 has no length, so the rest of the message stays as it is
        yield tag >> 3, wire_type, data[value_start:end], data[start:end]


def read_varint(data: bytes, start: int) -> tuple[int, int]:
    """Return a varint's value and the position after it. Raises `DecodeError` if it has no end within 10 bytes."""
    value = 0
    for index, byte in enumerate(data[start : start + 10]):
        value |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return value % 2**64, start + index + 1
    raise DecodeError("The message ends inside a number.")


def varint(value: int) -> bytes:
    written = bytearray()
    while value > 0x7F:
        written.append(value & 0x7F | 0x80)
        value >>= 7
    return bytes([*written, value])
