"""Encodes a checkpoint as a head, plus chunks if the state is larger than one value."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, field

from google.protobuf.message import DecodeError

from ..._support._subjects import ALL, type_name
from ...errors import CheckpointInvalid
from ...transports._interface import MAX_BATCH
from ...wire.v1 import checkpoints_pb2 as wire
from .._declarations import History, Reader, decode_history, encode_history
from ._positions import FormerSeed, FormerSeeds, Progress, StreamPosition

FORMAT = 1
"""The version of this layout. A head with another format is invalid."""
HEAD_BYTES = 256
"""Maximum bytes of a head, excluding an inline state."""


@dataclass(frozen=True, slots=True)
class ReleaseLineage:
    """What an agent's checkpoint of agentbus 0.5.0 records about its releases. `CheckpointHead` has the details."""

    history: History = ()
    inherited: dict[str, StreamPosition] = field(default_factory=dict[str, StreamPosition])
    handled: dict[str, list[int]] = field(default_factory=dict[str, list[int]])
    seeds: FormerSeeds = field(default_factory=dict[str, tuple[FormerSeed, ...]])


NO_LINEAGE = ReleaseLineage()


@dataclass(frozen=True, slots=True, kw_only=True)
class Head:
    """The contents of a head. `chunks` is 0 when the state is in the head itself, as `state`."""

    number: int
    version: int
    length: int
    digest: bytes
    chunks: int
    state: bytes = b""
    progress: Progress | None = None
    lineage: ReleaseLineage = NO_LINEAGE
    partition: bytes = b""

    @property
    def readers(self) -> tuple[Reader, ...]:
        """The known durable handlers of the agent. Before declarations were stored, only its positions show them."""
        if self.lineage.history:
            return self.lineage.history[-1].readers
        readers: list[Reader] = []
        for name, position in sorted(self.progress.positions.items()) if self.progress else ():
            if position.filters and not name.partition("#")[0].endswith("--returned"):
                _, _, token, *topic = position.filters[0].split(".")
                durable = name.partition("#")[0].removesuffix(f"--{token}")
                readers.append(Reader(type_name(token), ALL if position.filters[1:] else ".".join(topic), durable))
        return tuple(readers)


def split(
    state: bytes,
    *,
    number: int,
    version: int,
    room: int,
    progress: Progress | None = None,
    lineage: ReleaseLineage = NO_LINEAGE,
    partition: bytes = b"",
) -> tuple[bytes, tuple[bytes, ...]]:
    """Split a state into a head and chunks of at most `room` bytes each."""
    records = wire.CheckpointHead(
        progress=None if progress is None else _encode_progress(progress),
        declarations=encode_history(lineage.history),
        inherited=_encode_progress(Progress(0, lineage.inherited)) if lineage.inherited else None,
        handled={name: wire.CheckpointHead.Sequences(sequences=each) for name, each in lineage.handled.items()},
        former_seeds=encode_seeds(lineage.seeds),
        partition=partition,
    )
    small = len(state) + HEAD_BYTES + records.ByteSize() <= room
    chunks = () if small else tuple(state[at : at + room] for at in range(0, len(state), room))
    head = wire.CheckpointHead(
        format=FORMAT,
        number=number,
        version=version,
        length=len(state),
        digest=hashlib.sha256(state).digest(),
        chunks=len(chunks),
        state=state if small else b"",
    )
    head.MergeFrom(records)
    return head.SerializeToString(deterministic=True), chunks


def encode_position(position: StreamPosition) -> wire.CheckpointProgress.Position:
    """Convert a position."""
    return wire.CheckpointProgress.Position(
        after=position.after,
        time_s=position.time_s,
        open=position.open,
        filters=position.filters,
        refused=position.refused,
        next_event=position.next_event,
    )


def decode_position(one: wire.CheckpointProgress.Position) -> StreamPosition:
    """The inverse of `encode_position`."""
    return StreamPosition(one.after, one.time_s, dict(one.open), tuple(one.filters), tuple(one.refused), one.next_event)


def _encode_progress(progress: Progress) -> wire.CheckpointProgress:
    positions = {name: encode_position(one) for name, one in progress.positions.items()}
    return wire.CheckpointProgress(crashes=progress.crashes, positions=positions)


def _decode_progress(progress: wire.CheckpointProgress) -> Progress:
    return Progress(progress.crashes, {name: decode_position(one) for name, one in progress.positions.items()})


def encode_seeds(seeds: FormerSeeds) -> list[wire.CheckpointHead.FormerSeed]:
    """Convert the seeds of handlers."""
    return [
        wire.CheckpointHead.FormerSeed(handler=name, seed=one.seed, filters=one.filters, until_s=one.until_s)
        for name, former in seeds.items()
        for one in former
    ]


def _decode_seeds(records: Sequence[wire.CheckpointHead.FormerSeed]) -> FormerSeeds:
    seeds: dict[str, tuple[FormerSeed, ...]] = {}
    for one in records:
        seeds[one.handler] = (*seeds.get(one.handler, ()), FormerSeed(one.seed, tuple(one.filters), one.until_s))
    return seeds


def read_head(value: bytes, what: str) -> Head:
    """Decode a head. Raises `CheckpointInvalid` with a message that starts with `what`."""
    head = wire.CheckpointHead()
    try:
        head.ParseFromString(value)
        history = decode_history(head.declarations)
    except DecodeError:
        raise CheckpointInvalid(f"{what}: its head is not a valid checkpoint head") from None
    if head.is_moved:
        raise CheckpointInvalid(f"{what}: the name belongs to an agent, which stores its state under other keys")
    if head.format != FORMAT:
        raise CheckpointInvalid(f"{what}: it is of format {head.format}, this program reads {FORMAT}. Upgrade agentbus")
    return Head(
        number=head.number,
        version=head.version,
        length=head.length,
        digest=head.digest,
        chunks=head.chunks,
        state=head.state,
        progress=_decode_progress(head.progress) if head.HasField("progress") else None,
        lineage=ReleaseLineage(
            history,
            _decode_progress(head.inherited).positions,
            {name: list(each.sequences) for name, each in head.handled.items()},
            _decode_seeds(head.former_seeds),
        ),
        partition=head.partition,
    )


def moved_head(chunks: int = 0) -> bytes:
    """Return the head of a name that belongs to an agent. The slot's `chunks` have yet to be deleted."""
    return wire.CheckpointHead(is_moved=True, chunks=chunks).SerializeToString()


def slot_contents(value: bytes) -> tuple[bool, int]:
    """Return whether a value is a `moved_head`, and the number of its slot's chunks."""
    try:
        head = wire.CheckpointHead.FromString(value)
    except DecodeError:
        return False, 0
    return head.is_moved, min(head.chunks, MAX_BATCH)


def joined(head: Head, chunks: Sequence[bytes | None], what: str) -> bytes:
    """Reassemble and verify the state. Raises `CheckpointInvalid`."""
    if None in chunks:
        raise CheckpointInvalid(f"{what}: chunk {chunks.index(None)} of {head.chunks} is missing")
    state = head.state if not head.chunks else b"".join(chunk for chunk in chunks if chunk is not None)
    if len(state) != head.length:
        raise CheckpointInvalid(f"{what}: it has {len(state)} bytes of {head.length}")
    if hashlib.sha256(state).digest() != head.digest:
        raise CheckpointInvalid(f"{what}: its digest does not match the saved digest")
    return state
