"""Assemble a block from its pieces. This module does no I/O."""

from __future__ import annotations

import mmap
import sys
from contextlib import suppress
from typing import TYPE_CHECKING

from .._cid import MAX_BLOCK, Buffer, Cid
from ._model import UNIT, Block, Piece, units

if TYPE_CHECKING:
    from ._download_sources import Source


MOST_SPARE = 64
"""The maximum number of buffers that are kept for reuse."""
LEAST_SPARE = 64 * 1024
"""The minimum size of a buffer that is kept for reuse, in bytes."""
LEAST_CUT = 512 * 1024
"""The minimum size of a buffer that is cut from a slab, in bytes."""
SLAB = 8 << 20
"""The size of a slab in bytes."""


class Buffers:
    """A pool of block buffers.

    Faulting in fresh memory takes longer than filling it. Buffers are therefore reused, and large buffers are cut from
    slabs with huge pages of 2 MiB where the system supports them.
    """

    def __init__(self) -> None:
        self._spare: list[bytearray | memoryview] = []
        self._slab = memoryview(b"")

    def take(self, size: int) -> bytearray | memoryview:
        """Return a buffer of this size with arbitrary contents."""
        if self._spare and len(self._spare[-1]) == size:
            return self._spare.pop()
        if size < LEAST_CUT:
            return bytearray(size)
        if len(self._slab) < size:
            self._slab = _slab()
        buffer, self._slab = self._slab[:size], self._slab[size:]
        return buffer

    def give(self, data: Buffer) -> None:
        """Return a buffer that is no longer used to the pool."""
        if not isinstance(data, bytes) and len(data) >= LEAST_SPARE and len(self._spare) < MOST_SPARE:
            self._spare.append(data)


def _slab() -> memoryview:
    if sys.platform != "linux":
        return memoryview(bytearray(SLAB))
    memory = mmap.mmap(-1, SLAB, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    with suppress(OSError):  # The system has no huge pages.
        memory.madvise(mmap.MADV_HUGEPAGE)
    return memoryview(memory)


class PartialBlock:
    """A wanted block while its pieces arrive.

    The received and the requested ranges are bit masks with one bit for each `UNIT` bytes.

    Attributes:
        cid: The address of the block.
        source: The holder from which the block is requested, or None if none was chosen yet.
        alone: Whether all pieces must come from one holder, because an earlier attempt had corrupt data.
        lost: Whether pieces were lost. Repeated requests must not be answered by multicast.
        size: The size in bytes. Until the first piece arrives, it is the size that a link declares, or 0.
    """

    __slots__ = ("_asked", "_buffers", "_data", "_givers", "_have", "_known", "alone", "cid", "lost", "size", "source")

    def __init__(self, cid: Cid, size: int = 0, buffers: Buffers | None = None) -> None:
        self.cid = cid
        self._buffers = buffers or Buffers()
        self.size = size if size <= MAX_BLOCK else 0
        self.source: Source | None = None
        self.alone = self.lost = False
        self._known = False
        self._asked = self._have = 0
        self._givers: set[str] = set()
        self._data: Buffer = b""

    def next(self, length: int) -> Piece | None:
        """Return the next piece to request, of at most `length` bytes, or None if there is none at the moment.

        While the size of the block is unknown, only the first piece is requested. The last piece may extend beyond the
        block, because the holder knows the real size.
        """
        if not self.size and self._asked:
            return None
        size = self.size or length
        missing = units(0, size) & ~(self._have | self._asked)
        if not missing:
            return None
        first = (missing & -missing).bit_length() - 1
        run = ~(missing >> first)
        count = min((run & -run).bit_length() - 1, length // UNIT)
        self._asked |= ((1 << count) - 1) << first
        return Piece(self.cid, first * UNIT, count * UNIT, self.alone or self.lost)

    def forget(self, piece: Piece) -> None:
        """Mark a piece as lost, so that it is requested again."""
        self.lost = True
        self._asked &= ~units(piece.at, piece.length)

    def has(self, piece: Piece) -> bool:
        """Return whether a piece has arrived completely."""
        return not units(piece.at, min(piece.length, max(0, self.size - piece.at))) & ~self._have

    def done(self) -> None:
        """Return the block's buffer to the pool."""
        self._buffers.give(self._data)
        self._data = b""

    @property
    def whole(self) -> bool:
        """Whether all pieces have arrived."""
        return self._known and self._have == units(0, self.size)

    def disagrees(self, giver: str, size: int) -> bool:
        """Return whether other holders have reported a different size than `giver`."""
        return self._known and size != self.size and self._givers != {giver}

    def release(self) -> None:
        """Detach the block from its holder, so that the missing pieces can be requested from another holder."""
        self.source = None
        self._asked = 0
        if self.alone:
            self.restart()

    def restart(self) -> None:
        """Discard all pieces, because the data was corrupt and the responsible holder is unknown."""
        self.source = None
        self.alone = True
        self._known = False
        self._asked = self._have = 0
        self._givers.clear()
        self._data = b""

    def put(self, giver: str, at: int, size: int, data: bytes) -> Block | None:
        """Add a piece, and return the block once it is complete.

        Args:
            giver: The sender of the piece.
            at: The offset of the piece.
            size: The size of the block according to the sender.

        Raises:
            ValueError: The offset, length or size is invalid.
        """
        end = at + len(data)
        if size > MAX_BLOCK or end > size or at % UNIT or (end < size and (end % UNIT or not data)):
            raise ValueError("a piece with an invalid offset or size")
        if not self._known:
            self._known, self.size = True, size
            self._data = data if len(data) == size else self._buffers.take(size)
        elif size != self.size:
            raise ValueError("two different sizes for one block")
        self._givers.add(giver)
        if not isinstance(self._data, bytes):
            self._data[at:end] = data
        self._have |= units(at, len(data))
        if self._have != units(0, size):
            return None
        return Block(self.cid, self._data, frozenset(self._givers))
