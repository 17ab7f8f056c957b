"""A block that comes in pieces. Pure."""

from __future__ import annotations

import mmap
import sys
from contextlib import suppress
from typing import TYPE_CHECKING

from .._cid import MAX_BLOCK, Buffer, Cid
from ._model import UNIT, Block, Piece, units

if TYPE_CHECKING:
    from ._sources import Source


MOST_SPARE = 64
"""Buffers that are kept for further blocks."""
LEAST_SPARE = 64 * 1024
"""Bytes of the smallest one."""
LEAST_CUT = 512 * 1024
"""Bytes of the smallest buffer that is cut from a larger piece of memory."""
SLAB = 8 << 20
"""Bytes of such a piece."""


class Buffers:
    """Memory of blocks that are done with, for the next ones. Fresh memory takes longer to get than to fill, so large
    buffers are cut from memory that the system gives in pages of 2 MiB, if it can."""

    def __init__(self) -> None:
        self._spare: list[bytearray | memoryview] = []
        self._slab = memoryview(b"")

    def take(self, size: int) -> bytearray | memoryview:
        """A buffer of that size, with anything in it."""
        if self._spare and len(self._spare[-1]) == size:
            return self._spare.pop()
        if size < LEAST_CUT:
            return bytearray(size)
        if len(self._slab) < size:
            self._slab = _slab()
        buffer, self._slab = self._slab[:size], self._slab[size:]
        return buffer

    def give(self, data: Buffer) -> None:
        """Nobody reads this buffer any more."""
        if not isinstance(data, bytes) and len(data) >= LEAST_SPARE and len(self._spare) < MOST_SPARE:
            self._spare.append(data)


def _slab() -> memoryview:
    if sys.platform != "linux":
        return memoryview(bytearray(SLAB))
    memory = mmap.mmap(-1, SLAB, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    with suppress(OSError):  # this system has small pages only
        memory.madvise(mmap.MADV_HUGEPAGE)
    return memoryview(memory)


class PartialBlock:
    """What is known of a block that is wanted.

    The pieces that have come, or were asked for, are bits of a number, one for each `UNIT` bytes.

    Attributes:
        cid: its address.
        source: the holder that is asked for it; None: none yet.
        alone: whether all of it must come from one holder, as false data has come before.
        lost: whether pieces of it were lost: those that are asked for again must come to this node alone.
        size: bytes; until the first piece has come, those that a link to it has promised, or 0.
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
        """The next piece to ask for, of `length` bytes at most; None if there is none now. Of a block of unknown size
        only the first one is. The last one may go beyond the block: its holder knows best where that ends."""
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
        """Asks for a piece again: it was lost."""
        self.lost = True
        self._asked &= ~units(piece.at, piece.length)

    def has(self, piece: Piece) -> bool:
        """Whether all of a piece has come."""
        return not units(piece.at, min(piece.length, max(0, self.size - piece.at))) & ~self._have

    def done(self) -> None:
        """Its data are not read any more."""
        self._buffers.give(self._data)
        self._data = b""

    @property
    def whole(self) -> bool:
        """Whether all of it has come."""
        return self._known and self._have == units(0, self.size)

    def disagrees(self, giver: str, size: int) -> bool:
        """Whether others have told another size of the block than this giver does."""
        return self._known and size != self.size and self._givers != {giver}

    def release(self) -> None:
        """Its holder has gone: what is missing may be asked of another."""
        self.source = None
        self._asked = 0
        if self.alone:
            self.restart()

    def restart(self) -> None:
        """Begins again: what has come was false, and nobody can say which of its givers it was."""
        self.source = None
        self.alone = True
        self._known = False
        self._asked = self._have = 0
        self._givers.clear()
        self._data = b""

    def put(self, giver: str, at: int, size: int, data: bytes) -> Block | None:
        """Takes a piece. Returns the block when it is whole.

        Args:
            giver: who sent it.
            at: where it begins.
            size: that of the block, as the giver says.

        Raises:
            ValueError: no block has such a piece.
        """
        end = at + len(data)
        if size > MAX_BLOCK or end > size or at % UNIT or (end < size and (end % UNIT or not data)):
            raise ValueError("a piece that no block has")
        if not self._known:
            self._known, self.size = True, size
            self._data = data if len(data) == size else self._buffers.take(size)
        elif size != self.size:
            raise ValueError("two sizes of one block")
        self._givers.add(giver)
        if not isinstance(self._data, bytes):
            self._data[at:end] = data
        self._have |= units(at, len(data))
        if self._have != units(0, size):
            return None
        return Block(self.cid, self._data, frozenset(self._givers))
