"""Read and write CAR files, the archive format in which IPFS programs exchange blocks.

Version 1 is written. Version 2, which wraps version 1 and adds an index, can also be read. The index is ignored.

Reference: https://ipld.io/specs/transport/car/

An export and the gateway do not convert between CID versions. An archive that was requested as ``Qm...`` lists its root
in version 0, and the other blocks keep their original version.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from ..errors import ContentInvalid
from ._cid import MAX_BLOCK, Buffer, Cid, read_number, verify, write_number

if TYPE_CHECKING:
    from typing import Protocol

    class Readable(Protocol):
        """A byte stream, such as a file, a pipe or an HTTP response body."""

        def read(self, size: int, /) -> bytes: ...


MAX_HEADER = 1 << 20
"""The maximum size of a header in bytes, which is enough for 25,000 roots."""
MAX_ADDRESS = 128
"""The maximum size of the address before a block, in bytes."""
MAX_VARINT = 9
"""The maximum size of a section's length prefix, in bytes."""
VERSION_2 = b"\xa1\x67version\x02"
"""The complete first header of a version 2 CAR file."""
CUT = "the CAR file is cut short, although the blocks before the cut are intact. Get the complete file again"


def write_header(roots: Sequence[Cid]) -> bytes:
    """Encode the header of a CAR file."""
    addresses = [root.as_written() for root in roots]
    links = b"".join([b"\xd8\x2a%b\x00%b" % (_cbor_head(2, 1 + len(address)), address) for address in addresses])
    header = b"\xa2\x65roots%b%b\x67version\x01" % (_cbor_head(4, len(roots)), links)
    return write_number(len(header)) + header


def frame(cid: Cid, data: Buffer) -> bytes:
    """Encode a block for a CAR file. The address keeps the CID version in which it was read."""
    address = cid.as_written()
    return b"%b%b%b" % (write_number(len(address) + len(data)), address, data)


def read_car(stream: Readable) -> tuple[tuple[Cid, ...], Iterator[tuple[Cid, bytes]]]:
    """Return the roots of a CAR file and an iterator over its verified blocks. One block is in memory at a time.

    Raises:
        ContentInvalid: The stream is not a CAR file, is truncated, or has an oversized block. The iterator raises this
            error when it reaches the fault.
    """
    source = _Source(stream)
    header = source.section(MAX_HEADER)
    if header == VERSION_2:
        # 16 bytes of flags, the offset and length of the inner file, and the offset of the index.
        sizes = source.exactly(40)
        begin, length = (int.from_bytes(sizes[at : at + 8], "little") for at in (16, 24))
        source.skip(begin - 51)
        source.left = length
        header = source.section(MAX_HEADER)
    if not header:
        raise ContentInvalid("this is an empty file, not a CAR file. Export the content again")
    return _roots(header), _blocks(source)


class _Source:
    def __init__(self, stream: Readable) -> None:
        self._stream = stream
        self.left = 1 << 63
        """The number of bytes that remain to be read."""

    def exactly(self, size: int) -> bytes:
        parts: list[bytes] = []
        if size > self.left:
            raise ContentInvalid(CUT)
        self.left -= size
        while size:
            part = self._stream.read(size)  # A pipe may return fewer bytes.
            if not part:
                raise ContentInvalid(CUT)
            parts.append(part)
            size -= len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def skip(self, size: int) -> None:
        if not 0 <= size <= MAX_HEADER:
            raise ContentInvalid(f"the CAR file has an invalid padding of {size:,} bytes. Export it again")
        self.exactly(size)

    def section(self, most: int) -> bytes:
        """Read the next length-prefixed section. The result is empty at the end of the file."""
        first = self._stream.read(1) if self.left else b""
        if not first:
            return b""
        self.left -= 1
        number = first
        while number[-1] > 127:
            if len(number) == MAX_VARINT:
                raise ContentInvalid(
                    "this is not a valid CAR file: the length of a section has more than 63 bits. Export it again"
                )
            number += self.exactly(1)
        size, _ = read_number(number, 0)
        if not 0 < size <= most:
            raise ContentInvalid(
                f"this is not a valid CAR file: a section has {size:,} bytes, and the limit is {most:,}."
                " Export it again"
            )
        return self.exactly(size)


def _blocks(source: _Source) -> Iterator[tuple[Cid, bytes]]:
    while section := source.section(MAX_BLOCK + MAX_ADDRESS):
        cid, end = Cid.read(section)
        data = section[end:]
        verify(cid, data)
        yield cid, data


def _roots(header: bytes) -> tuple[Cid, ...]:
    """Reads ``{"roots": [...], "version": 1}`` in CBOR."""
    try:
        return _read_roots(header)
    except IndexError, ValueError:
        raise ContentInvalid("this is not a CAR file: it does not start with a CAR header. Export it again") from None


def _read_roots(header: bytes) -> tuple[Cid, ...]:
    roots: list[Cid] = []
    version = 0
    fields, at = _cbor(header, 0, 5)
    for _ in range(fields):
        length, at = _cbor(header, at, 3)
        key, at = header[at : at + length], at + length
        if key == b"version":
            version, at = _cbor(header, at, 0)
        elif key == b"roots":
            count, at = _cbor(header, at, 4)
            for _ in range(count):
                tag, at = _cbor(header, at, 6)
                length, at = _cbor(header, at, 2)
                if tag != 42:
                    raise ValueError(tag)
                roots.append(Cid.read(header[at + 1 : at + length])[0])  # Skip the leading zero byte.
                at += length
        else:
            raise ValueError(key)
    if version != 1 or at != len(header):
        raise ValueError(version)
    return tuple(roots)


def _cbor(data: bytes, at: int, kind: int) -> tuple[int, int]:
    """Decode the head of a CBOR value. Return its number, such as a length, and the offset after the head."""
    value = data[at] & 31
    if data[at] >> 5 != kind or value > 27:
        raise ValueError(data[at])
    size = 1 << (value - 24) if value >= 24 else 0
    end = at + 1 + size
    if end > len(data):
        raise ValueError(end)
    return int.from_bytes(data[at + 1 : end], "big") if size else value, end


def _cbor_head(kind: int, value: int) -> bytes:
    if value < 24:
        return bytes((kind << 5 | value,))
    size = next(size for size in (0, 1, 2, 3) if value < 1 << (8 << size))
    return bytes((kind << 5 | 24 + size,)) + value.to_bytes(1 << size, "big")
