"""The snapshot format of detectors. It is versioned, and equal states give equal bytes on every machine.

A snapshot consists of ``"ABDS"``, the length (one byte) and name of the detector, the layout version (one byte), the
length and CRC-32 of the body (four bytes each), and the body. The body holds numbers in an order that the detector
defines. All numbers are little-endian, and floats are IEEE 754 doubles. The format names no Python types, so nothing is
ever unpickled.
"""

from __future__ import annotations

import struct
import sys
import zlib
from array import array
from collections.abc import Sequence

from ._interface import SnapshotInvalid

MAGIC = b"ABDS"
_REMEDY = "restore an earlier snapshot, or create a new detector and replay the records from the start"
_HEAD = struct.Struct("<BII")


class DetectorStateWriter:
    """Builds a snapshot field by field."""

    def __init__(self, name: str, version: int) -> None:
        self._name = name.encode()
        self._version = version
        self._parts: list[bytes] = []

    def whole(self, *values: int) -> None:
        """Write 64-bit integers."""
        self._parts.append(struct.pack(f"<{len(values)}q", *values))

    def real(self, *values: float) -> None:
        """Write floats."""
        self._parts.append(struct.pack(f"<{len(values)}d", *values))

    def reals(self, values: Sequence[float]) -> None:
        """Write the count, then the floats."""
        self.whole(len(values))
        self._parts.append(_little(array("d", values)))

    def counts(self, values: Sequence[int]) -> None:
        """Write the count, then the integers (0 to 65,535) in two bytes each."""
        self.whole(len(values))
        self._parts.append(_little(array("H", values)))

    def raw(self, value: bytes) -> None:
        """Write the length, then the bytes."""
        self.whole(len(value))
        self._parts.append(value)

    def text(self, value: str) -> None:
        """Write a string as UTF-8."""
        self.raw(value.encode())

    def done(self) -> bytes:
        """Return the finished snapshot."""
        body = b"".join(self._parts)
        head = _HEAD.pack(self._version, len(body), zlib.crc32(body))
        return b"".join((MAGIC, bytes((len(self._name),)), self._name, head, body))


class DetectorStateReader:
    """Reads the fields of a snapshot in the order in which they were written.

    Raises:
        SnapshotInvalid: the bytes are not a complete snapshot of this detector and version.
    """

    def __init__(self, snapshot: bytes, name: str, version: int) -> None:
        if len(snapshot) < len(MAGIC) + 1 or not snapshot.startswith(MAGIC):
            raise SnapshotInvalid(f"these {len(snapshot)} bytes are not a detector's snapshot: {_REMEDY}")
        start = len(MAGIC) + 1
        end = start + snapshot[len(MAGIC)]
        found = snapshot[start:end].decode(errors="replace")
        if len(snapshot) < end + _HEAD.size:
            raise self._cut(name, len(snapshot))
        if found != name:
            raise SnapshotInvalid(
                f"this is a snapshot of the detector {found!r}, not of {name!r}. Restore it with that detector"
            )
        has, length, check = _HEAD.unpack_from(snapshot, end)
        if has != version:
            raise SnapshotInvalid(
                f"the snapshot of {name!r} is in version {has}, but this is version {version}: {_REMEDY}"
            )
        self._body = snapshot[end + _HEAD.size :]
        if len(self._body) != length:
            raise self._cut(name, len(snapshot))
        if zlib.crc32(self._body) != check:
            raise SnapshotInvalid(f"the snapshot of {name!r} is damaged, and its checksum is wrong: {_REMEDY}")
        self._name = name
        self._at = 0

    @staticmethod
    def _cut(name: str, length: int) -> SnapshotInvalid:
        return SnapshotInvalid(f"the snapshot of {name!r} is cut off or too long ({length} bytes): {_REMEDY}")

    def _take(self, size: int) -> bytes:
        part = self._body[self._at : self._at + size]
        if size < 0 or len(part) != size:
            raise SnapshotInvalid(f"the snapshot of {self._name!r} has fewer fields than expected: {_REMEDY}")
        self._at += size
        return part

    def whole(self) -> int:
        """Read a 64-bit integer."""
        return int.from_bytes(self._take(8), "little", signed=True)

    def real(self) -> float:
        """Read a float."""
        value: float = struct.unpack("<d", self._take(8))[0]
        return value

    def reals(self) -> list[float]:
        """Read a list of floats."""
        return _read(array("d"), self._take(8 * self.whole()))

    def counts(self) -> list[int]:
        """Read a list of 16-bit integers."""
        return _read(array("H"), self._take(2 * self.whole()))

    def raw(self) -> bytes:
        """Read a byte string."""
        return self._take(self.whole())

    def text(self) -> str:
        """Read a UTF-8 string."""
        return self.raw().decode(errors="replace")

    def done(self) -> None:
        """Raise `SnapshotInvalid` if unread bytes remain."""
        if self._at != len(self._body):
            raise SnapshotInvalid(f"the snapshot of {self._name!r} has more fields than expected: {_REMEDY}")


def _little(values: array[int] | array[float]) -> bytes:
    if sys.byteorder == "big":
        values.byteswap()
    return values.tobytes()


def _read[N: (int, float)](into: array[N], data: bytes) -> list[N]:
    into.frombytes(data)
    if sys.byteorder == "big":
        into.byteswap()
    return into.tolist()
