"""Convert gossip packets to and from protobuf. Received packets are not trusted."""

from __future__ import annotations

import re
from math import isfinite

from ..wire.v1.blackboard_pb2 import (
    BoardGossip,
    BoardHandover,
    BoardNote,
    BoardRetired,
    BoardSharedTallies,
    BoardStamp,
    BoardStatusRequest,
    BoardTally,
)
from ..wire.v1.blackboard_pb2 import BoardStatus as StatusReply
from ._config import MAX_NAME_BYTES
from ._crdt import BUCKETS, MAX_LOGICAL, MAX_WHOLE, Note, Retired, Stamp, Tally, Value
from ._model import Handover, HandoverStep, Packet, PacketKind, Status, WriterId

__all__ = [
    "BoardGossip",
    "BoardSharedTallies",
    "BoardStatusRequest",
    "BoardTally",
    "StatusReply",
    "decode",
    "encode",
    "encode_status",
]

MAX_WALL_MS = 1 << 48
"""The upper limit for timestamps, which ensures that a later timestamp always exists."""

_NAME = re.compile(r"[A-Za-z0-9_-]{1,200}")
_KINDS = {int(kind): kind for kind in PacketKind}
_STEPS = {int(step): step for step in HandoverStep}


def encode(packet: Packet) -> BoardGossip:
    return BoardGossip(
        kind=int(packet.kind),  # pyright: ignore[reportArgumentType]
        source=packet.source,
        life=packet.life,
        notes=[_encode_note(item) for item in packet.items if isinstance(item, Note)],
        tallies=[
            BoardTally(counter=item.counter, actor=item.actor, plus=item.plus, minus=item.minus)
            for item in packet.items
            if isinstance(item, Tally)
        ],
        retired=[
            BoardRetired(actor=item.actor, first=item.first, last=item.last)
            for item in packet.items
            if isinstance(item, Retired)
        ],
        root=packet.root,
        sums=packet.sums,
        opened=packet.opened,
        have=packet.have,
        want=packet.want,
        ahead_ms=packet.ahead_ms,
        handover=_encode_handover(packet.handover) if packet.handover else None,
    )


def decode(message: BoardGossip) -> Packet | None:
    """Decode a packet, or return None if it is invalid or has no sender."""
    kind = _KINDS.get(message.kind)
    if kind is None or not _NAME.fullmatch(message.source):
        return None
    if len(message.sums) != (BUCKETS if kind is PacketKind.BUCKETS else 0):
        return None
    if any(number >= BUCKETS for number in message.opened) or len(message.opened) > BUCKETS:
        return None
    items = [
        *map(_decode_note, message.notes),
        *map(_decode_tally, message.tallies),
        *map(_decode_retired, message.retired),
    ]
    known = [item for item in items if item is not None]
    if len(known) < len(items):
        return None
    return Packet(
        kind=kind,
        source=message.source,
        life=message.life,
        items=known,
        root=message.root if message.HasField("root") else None,
        sums=tuple(message.sums),
        opened=tuple(message.opened),
        have=tuple(message.have),
        want=tuple(message.want),
        ahead_ms=message.ahead_ms,
        handover=_decode_handover(message.handover),
    )


def encode_status(status: Status, instance: str) -> StatusReply:
    """The answer to a request for the status of a board."""
    return StatusReply(
        node=status.node,
        team=status.team,
        root=status.root,
        notes=status.notes,
        deleted=status.deleted,
        tallies=status.tallies,
        bytes=status.bytes,
        others=status.others,
        messages_sent=status.messages_sent,
        bytes_sent=status.bytes_sent,
        refused_ahead=status.refused_ahead,
        refused_full=status.refused_full,
        malformed=status.malformed,
        instance=instance,
    )


def _encode_handover(handover: Handover) -> BoardHandover:
    message = BoardHandover(step=int(handover.step), instance=handover.instance)  # pyright: ignore[reportArgumentType]
    if handover.writer is not None:
        message.actor = handover.writer.actor
        message.generation = handover.writer.generation
        message.checksum = handover.writer.checksum
    return message


def _decode_handover(message: BoardHandover) -> Handover | None:
    step = _STEPS.get(message.step)
    if step is None or not _is_name(message.instance) or message.generation > MAX_WHOLE:
        return None
    writer = WriterId(message.actor, message.generation, message.checksum) if _is_name(message.actor) else None
    return Handover(step, message.instance, writer)


def _encode_note(note: Note) -> BoardNote:
    stamp = BoardStamp(wall_ms=note.stamp.wall_ms, logical=note.stamp.logical, actor=note.stamp.actor)
    message = BoardNote(key=note.key, stamp=stamp, serial=note.serial)
    match note.value:
        case None:
            pass
        case bool():
            message.truth = note.value
        case int():
            message.whole = note.value
        case float():
            message.real = note.value
        case str():
            message.text = note.value
        case bytes():
            message.raw = note.value
    return message


def _decode_note(message: BoardNote) -> Note | None:
    stamp = message.stamp
    which = message.WhichOneof("value")
    value: Value | None = None if which is None else getattr(message, which)
    if not _is_name(message.key) or not _is_name(stamp.actor):
        return None
    if (
        stamp.wall_ms >= MAX_WALL_MS
        or stamp.logical > MAX_LOGICAL
        or message.serial > MAX_WHOLE
        or (isinstance(value, float) and not isfinite(value))
    ):
        return None
    return Note(message.key, Stamp(stamp.wall_ms, stamp.logical, stamp.actor), value, message.serial)


def _decode_tally(message: BoardTally) -> Tally | None:
    if not _is_name(message.counter) or not _is_name(message.actor) or max(message.plus, message.minus) > MAX_WHOLE:
        return None
    return Tally(message.counter, message.actor, message.plus, message.minus)


def _decode_retired(message: BoardRetired) -> Retired | None:
    if not _is_name(message.actor) or not 1 <= message.first <= message.last <= MAX_WHOLE:
        return None
    return Retired(message.actor, message.first, message.last)


def _is_name(text: str) -> bool:
    return 0 < len(text.encode()) <= MAX_NAME_BYTES
