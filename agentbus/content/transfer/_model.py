"""Values of a transfer."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from .._cid import Buffer, Cid

UNIT = 16 * 1024
"""Pieces begin at multiples of this many bytes of their block, and only the last one of a block has another size."""


class Piece(NamedTuple):
    """A part of a block: `length` bytes from `at` on. `alone`: it may not come by what is sent to many."""

    cid: Cid
    at: int
    length: int
    alone: bool = False


def units(at: int, length: int) -> int:
    """The units that hold these bytes of a block, as bits of a number."""
    return ((1 << -(-length // UNIT)) - 1) << (at // UNIT)


@dataclass(frozen=True, slots=True)
class PlannedRequest:
    """Pieces that are to be asked for.

    Attributes:
        holder: the inbox of the node that is asked.
        first: the number of the first piece; the others follow.
        pieces: in the order in which they are wanted.
    """

    holder: str
    first: int
    pieces: tuple[Piece, ...]


@dataclass(frozen=True, slots=True)
class Block:
    """A block that has come whole, and has to be checked.

    Attributes:
        cid: its address.
        data: its bytes, if they are.
        givers: the inboxes of the nodes that sent them; an empty one for pieces that were sent to many nodes.
    """

    cid: Cid
    data: Buffer
    givers: frozenset[str]
