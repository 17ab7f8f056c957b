"""The values that the parts of a transfer exchange."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from .._cid import Buffer, Cid

UNIT = 16 * 1024
"""Pieces start at multiples of this many bytes. Only the last piece of a block may have an odd size."""


class Piece(NamedTuple):
    """`length` bytes of a block from offset `at`. If `alone` is set, the piece must not be sent by multicast."""

    cid: Cid
    at: int
    length: int
    alone: bool = False


def units(at: int, length: int) -> int:
    """Return a bit mask of the units that cover a byte range of a block."""
    return ((1 << -(-length // UNIT)) - 1) << (at // UNIT)


@dataclass(frozen=True, slots=True)
class PlannedRequest:
    """A request that the download should send.

    Attributes:
        holder: The inbox of the holder.
        first: The number of the first piece. The other pieces are numbered consecutively.
        pieces: The pieces, in the order in which they are wanted.
    """

    holder: str
    first: int
    pieces: tuple[Piece, ...]


@dataclass(frozen=True, slots=True)
class Block:
    """A complete block that is not verified yet.

    Attributes:
        cid: The expected address.
        data: The received bytes.
        givers: The inboxes of the senders. An empty string stands for multicast pieces.
    """

    cid: Cid
    data: Buffer
    givers: frozenset[str]
