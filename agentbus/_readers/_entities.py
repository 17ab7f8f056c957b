"""Read the position of an entity, or of an agent with one key, from its bucket."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from .._support._subjects import Subjects
from ..entities._codec import EntityPartition, EntityTypes
from ..entities._model import TYPES_KEY, record_key
from ..entities._type_entries import KEPT, is_event, type_of
from ..transports._interface import Transport
from ._homes import Home


async def stored_position(transport: Transport, home: Home, timeout_s: float) -> tuple[EntityTypes, int]:
    """Return an agent's recorded types, and the sequence number up to which it has finished all of their events."""

    async def body(record: str) -> bytes:
        stored = await transport.last(home.stream, home.subject(record), timeout_s=timeout_s)
        return stored.body if stored else b""

    types = EntityTypes.FromString(await body(TYPES_KEY))
    records = await asyncio.gather(*(body(record_key(partition)) for partition in home.partitions))
    return types, min(settled_in(EntityPartition.FromString(each)) for each in records)


def settled_in(record: EntityPartition) -> int:
    """Return the sequence number up to which a partition has finished its events."""
    return min([record.position, *(key.first - 1 for key in record.open if key.first)])


def event_filters(realm: str, types: Iterable[str]) -> tuple[str, ...]:
    """Return the subjects of the recorded events. Topics are ignored, because a consumer's filters must not overlap."""
    names = {type_of(each) for each in types if is_event(each.removeprefix(KEPT))}
    return tuple(pattern for name in sorted(names) for pattern in Subjects(realm).durables(name))
