"""A segment's manifest: what is known about the segment without the index.

Bytes that the index does not know have two possible causes. A writer was killed before its commit, and the bytes are
garbage. Or the index was lost or restored from a backup, and the bytes may be the only copy of something. A writer
therefore notes in the manifest's header where its uncommitted bytes start, and clears the note after the commit. Only
bytes with such a note are ever cut off.

After the header, the manifest lists each block's digest and place, so that a repair can find the blocks again.
Manifests are not synced. A lost note leaves garbage until the next repair, and a repair checks every entry.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

HEADER = struct.Struct(">Q")
"""One more than the offset of the uncommitted bytes; 0 if there are none."""
ENTRY = struct.Struct(">32sQI")
"""Digest, offset and length."""


class Manifest:
    """Writes the manifest of a segment that this process has locked. Methods raise `OSError`."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._entries: list[bytes] = []

    def set_pending(self, offset: int | None) -> None:
        """Note where the uncommitted bytes start."""
        os.pwrite(self._descriptor, HEADER.pack(0 if offset is None else offset + 1), 0)

    def add(self, digest: bytes, offset: int, length: int) -> None:
        """List a block at the next `flush`."""
        self._entries.append(ENTRY.pack(digest, offset, length))

    def flush(self) -> None:
        """Write the new entries, over an entry that was torn."""
        count = max(os.fstat(self._descriptor).st_size - HEADER.size, 0) // ENTRY.size
        os.pwrite(self._descriptor, b"".join(self._entries), HEADER.size + count * ENTRY.size)
        self._entries.clear()


def pending(path: Path) -> int | None:
    """Where the uncommitted bytes of a segment start, according to its manifest."""
    with suppress(OSError, struct.error), path.open("rb") as file:
        (value,) = HEADER.unpack(file.read(HEADER.size))
        return value - 1 if value else None
    return None


def entries(path: Path) -> Iterator[tuple[bytes, int, int]]:
    """The digest, offset and length of the blocks that a manifest lists. Entries may be outdated."""
    with suppress(FileNotFoundError):
        data = path.read_bytes()[HEADER.size :]
        yield from ENTRY.iter_unpack(data[: len(data) - len(data) % ENTRY.size])
