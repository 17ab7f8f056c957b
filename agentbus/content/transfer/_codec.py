"""The messages of a transfer, and the subjects of its pieces."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import NamedTuple, TypeVar

from google.protobuf.message import DecodeError, Message

from ..._subjects import Subjects
from ...errors import ContentInvalid, SchemaMismatch
from ...wire.v1.content_pb2 import ContentHeld, ContentPiece, ContentQuery, ContentRequest
from .._cid import Cid
from ..provenance._dsse_envelope import MAX_ENVELOPE
from ._model import Piece, PlannedRequest

QUERY: str = ContentQuery.DESCRIPTOR.full_name
HELD: str = ContentHeld.DESCRIPTOR.full_name
REQUEST: str = ContentRequest.DESCRIPTOR.full_name
PIECE: str = ContentPiece.DESCRIPTOR.full_name
MOST_READERS = 256
MOST_PIECES = 1024
M = TypeVar("M", bound=Message)


@dataclass(frozen=True, slots=True)
class ProviderRecord:
    """A node has all of some content.

    Attributes:
        root: its address.
        store: the id of the store that it is in.
        readers, group, origin: as in a `Tree`.
        other_origins: further statements about it.
    """

    root: Cid
    store: str
    readers: tuple[str, ...] = ()
    group: str = ""
    origin: bytes = b""
    other_origins: tuple[bytes, ...] = ()


class MulticastAck(NamedTuple):
    """How far a node has heard what a holder sends to many, and how far beyond that the holder may go on: bytes."""

    position: int
    room: int


@dataclass(frozen=True, slots=True)
class PieceRequest:
    """Pieces that a node asks for.

    Attributes:
        root: the content that they belong to.
        token: begins the last token of the subjects that they go to.
        first: the number of the first piece.
        heard: what the node has heard of what is sent to many; None: it does not listen.
        more: whether more requests will follow.
        rejected: a block from this holder that did not match its address.
    """

    root: Cid
    token: str
    first: int
    pieces: tuple[Piece, ...]
    heard: MulticastAck | None = None
    more: bool = False
    rejected: Cid | None = None


def query(root: Cid) -> ContentQuery:
    """Asks who has some content."""
    return ContentQuery(root=root.to_bytes())


def read_query(payload: bytes) -> Cid:
    """The content that is asked for. Raises `SchemaMismatch`."""
    return _cid(_read(ContentQuery, payload).root)


def held(told: ProviderRecord) -> ContentHeld:
    """Tells that this node has some content."""
    root = told.root.to_bytes()
    return ContentHeld(
        root=root,
        store=told.store,
        readers=told.readers,
        group=told.group,
        origin=told.origin,
        other_origins=told.other_origins,
    )


def read_held(payload: bytes) -> ProviderRecord:
    """What a node tells of what it has. Raises `SchemaMismatch`."""
    wire = _read(ContentHeld, payload)
    if len(wire.readers) > MOST_READERS:
        raise SchemaMismatch(f"content with {len(wire.readers)} readers: {MOST_READERS} are allowed")
    origin = wire.origin if len(wire.origin) <= MAX_ENVELOPE else b""
    others = tuple(other for other in wire.other_origins if len(other) <= MAX_ENVELOPE)
    return ProviderRecord(_cid(wire.root), wire.store, tuple(wire.readers), wire.group, origin, others)


def request(
    root: Cid,
    token: str,
    ask: PlannedRequest,
    heard: MulticastAck | None,
    *,
    more: bool = False,
    rejected: Cid | None = None,
) -> ContentRequest:
    """Asks for pieces."""
    wire = ContentRequest(root=root.to_bytes(), token=token, first=ask.first, more=more)
    if rejected is not None:
        wire.rejected = rejected.to_bytes()
    if heard is not None:
        wire.listens = True
        wire.heard, wire.room = heard
    last: Cid | None = None
    for cid, at, length, alone in ask.pieces:
        wire.pieces.add(cid=b"" if cid == last else cid.to_bytes(), at=at, length=length, alone=alone)
        last = cid
    return wire


def read_request(payload: bytes) -> PieceRequest:
    """The pieces that a node asks for. Raises `SchemaMismatch`."""
    wire = _read(ContentRequest, payload)
    if len(wire.pieces) > MOST_PIECES or not (wire.token.isascii() and wire.token.isalnum() and len(wire.token) <= 64):
        raise SchemaMismatch(f"a request for {len(wire.pieces)} pieces with the token {wire.token[:80]!r}")
    root = cid = _cid(wire.root)
    pieces: list[Piece] = []
    for piece in wire.pieces:
        if piece.cid:
            cid = _cid(piece.cid)
        pieces.append(Piece(cid, piece.at, piece.length, piece.alone))
    heard = MulticastAck(wire.heard, wire.room) if wire.listens else None
    rejected = _cid(wire.rejected) if wire.rejected else None
    return PieceRequest(root, wire.token, wire.first, tuple(pieces), heard, wire.more, rejected)


def piece_subject(start: str, number: int, size: int | None) -> str:
    """Where a piece goes.

    Args:
        start: the asker's inbox and token.
        number: the piece's. 0: none; the asker should no longer listen to what is sent to many, as it is too slow.
        size: that of the block; None: the holder does not have it, or does not give it.
    """
    return f"{start}_{number}_{'' if size is None else size}"


def read_subject(subject: str) -> tuple[str, int, int | None] | None:
    """The token, number and size in a subject of `piece_subject`; None if it is no such subject."""
    parts: Sequence[str] = subject.rsplit(".", 1)[-1].split("_")
    if len(parts) != 3 or not _is_number(parts[1]) or not (_is_number(parts[2]) or not parts[2]):
        return None
    return parts[0], int(parts[1]), int(parts[2]) if parts[2] else None


def shared_subject(subjects: Subjects, root: Cid, inbox: str = "", piece: Piece | None = None, *marks: int) -> str:
    """Where a piece goes that many hear, or the pattern of all pieces of a content.

    Args:
        inbox: the holder's.
        marks: the size of the block, and the position.
    """
    if piece is None:
        return subjects.event(PIECE, str(root)) + ".>"
    node, epoch = inbox.split(".")[-2:]
    last = "_".join(map(str, (piece.at, *marks)))
    return f"{subjects.event(PIECE, str(root))}.{node}.{epoch}.{piece.cid}.{last}"


class MulticastPiece(NamedTuple):
    """What the subject of a piece tells that many hear. `inbox` is its holder's, `size` that of the block."""

    inbox: str
    piece: Piece
    size: int
    position: int


def read_shared(subject: str, data: bytes) -> MulticastPiece | None:
    """The inverse of `shared_subject`; None if it is no such subject."""
    realm, *_, node, epoch, cid, last = subject.split(".")
    marks = last.split("_")
    if len(marks) != 3 or not all(map(_is_number, marks)):
        return None
    at, size, position = map(int, marks)
    try:
        return MulticastPiece(f"{realm}.in.{node}.{epoch}", Piece(_parsed(cid), at, len(data)), size, position)
    except ContentInvalid:
        return None


_parsed = lru_cache(256)(Cid.parse)  # a block has many pieces


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdecimal() and len(text) < 20


def _read(kind: type[M], payload: bytes) -> M:
    try:
        return kind.FromString(payload)
    except DecodeError as error:
        raise SchemaMismatch(f"not a {kind.DESCRIPTOR.full_name}: {error}") from None


def _cid(data: bytes) -> Cid:
    try:
        return Cid.read(data)[0]
    except ContentInvalid as error:
        raise SchemaMismatch(str(error)) from None
