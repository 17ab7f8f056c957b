"""Read the positions of entities from their buckets."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from google.protobuf.message import DecodeError

from .._support._subjects import ALL, Subjects
from ..entities._codec import EntityPartition, EntityTypes
from ..entities._model import PARTITIONS, TYPES_KEY, bucket_name, record_key
from ..entities._type_entries import KEPT, is_event, type_of
from ..messaging._durable._burial import RETURNED
from ..messaging._durable._durable_streams import log_spec
from ..messaging._durable._log_witness import LogWitness
from ..messaging._durable._restore_marks import restore_marks
from ..messaging._durable._retention import Reader
from ..messaging._durable._rewinds import LogHistory
from ..messaging._durable._trimming._holds import Hold, spans_between
from ..transports._current_reads import read_current
from ..transports._domains import DomainTransport
from ..transports._interface import StreamLimits, Transport


async def entity_holds(
    transport: Transport, realm: str, streams: Sequence[str], removed: Collection[str], captured: str
) -> tuple[list[Hold], list[Hold]]:
    """Return what the entities need from the log, and from the stream `captured`, which has their markers.

    Args:
        streams: The names of all streams.
        removed: The entities that the realm has removed.

    Raises:
        StorageFailed, NotConnected, Unauthorized.
    """
    prefix = f"KV_{realm}_{bucket_name('')}"
    names = sorted({each.removeprefix(prefix) for each in streams if each.startswith(prefix)} - {*removed})
    found = [await _holds_of(transport, realm, name, captured) for name in names]
    return [hold for events, _ in found for hold in events], [hold for _, markers in found for hold in markers]


async def _holds_of(transport: Transport, realm: str, name: str, captured: str) -> tuple[list[Hold], list[Hold]]:
    bucket = f"{realm}_{bucket_name(name)}"
    keys = [TYPES_KEY, *map(record_key, range(PARTITIONS))]
    _, stored = await read_current(transport, f"KV_{bucket}", [f"$KV.{bucket}.{key}" for key in keys])
    bodies = [each.body if each else b"" for each in stored]
    try:
        types = EntityTypes.FromString(bodies[0])
        records = [EntityPartition.FromString(body) for body in bodies[1:]]
    except DecodeError:  # Nobody knows what a damaged entity needs. An application's own bucket has no partitions.
        return [Hold(reader=Reader("entity", name), filters=(ALL,), settled=0)] if any(bodies[1:]) else [], []
    markers: list[Hold] = []
    # Only its marker shows whether the events of a partition's last commit have been sent.
    for number in (number for number, record in enumerate(records) if record.outbox):
        if marker := await transport.last(captured, f"{realm}.marker.*.{bucket_name(name)}.{number}"):
            markers.append(Hold(reader=None, filters=(marker.subject,), settled=marker.sequence - 1))
    if not any(bodies):
        return [], markers
    position = await _valid_position(transport, log_spec(realm, StreamLimits()).name, records)
    waiting = [(key.first, max(key.first, key.last)) for record in records for key in record.open if key.first]
    events = Hold(
        reader=Reader("entity", name),
        filters=(*event_filters(realm, [*types.types, *types.unused]), *Subjects(realm).durables(RETURNED, "*")),
        settled=min(position, *map(settled_in, records)),
        finished=spans_between(waiting, position),
    )
    return [events], markers


async def _valid_position(transport: Transport, log: str, records: Sequence[EntityPartition]) -> int:
    """Return the lowest position of the partitions, or 0 until they have adapted to a restored or recreated log."""
    layout = await transport.stream_layout(log) if isinstance(transport, DomainTransport) else None
    restores = {backup_s for _, backup_s in restore_marks(layout.metadata)} if layout else set[float]()
    history = LogHistory(transport, log)
    for record in records:
        if restores - {*record.restores} or await history.has_lost(LogWitness(record.position, record.position_s)):
            return 0
    return min(record.position for record in records)


def settled_in(record: EntityPartition) -> int:
    """Return the sequence number up to which a partition has finished its events."""
    return min([record.position, *(key.first - 1 for key in record.open if key.first)])


def event_filters(realm: str, types: Iterable[str]) -> tuple[str, ...]:
    """Return the subjects of the recorded events. Topics are ignored, because a consumer's filters must not overlap."""
    names = {type_of(each) for each in types if is_event(each.removeprefix(KEPT))}
    return tuple(pattern for name in sorted(names) for pattern in Subjects(realm).durables(name))
