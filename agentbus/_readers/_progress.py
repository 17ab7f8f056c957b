"""Find which events the entity or the checkpointed agent with a given name may have handled.

Every agent with a durable handler runs this search when it starts, and few have ever been an entity. The search
therefore lists a subject before it reads one. Listing needs only the permissions of a durable handler.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import NamedTuple

from google.protobuf.message import DecodeError

from ..entities._codec import EntityPartition, EntityTypes
from ..entities._model import TYPES_KEY, record_key
from ..entities._type_entries import is_event, patterns_of
from ..errors import Unauthorized
from ..messaging._bus import Bus
from ..messaging._durable._log_witness import LogWitness
from ..messaging._durable._reader_records import ReaderRecords
from ..messaging._durable._rewinds import LogHistory
from ..storage._pending_write import REFUSALS
from ..storage.leases._leader_election import BUCKET
from ..transports._current_reads import read_current
from ..transports._interface import Listing, has_role
from ..transports._stream_specs import NoStream
from ._homes import Home, newest_head


class EntityProgress(NamedTuple):
    """An agent may have handled the events that match `filters` up to `reached`, and later ones if it `is_held`."""

    filters: tuple[str, ...]
    reached: int
    is_held: bool = False


async def entity_progress(bus: Bus, log: str, name: str) -> list[EntityProgress]:
    """Return an entry for each kind of agent that has read events under a name. Raises storage errors."""
    search = _ProgressSearch(bus, log, name)
    found = await asyncio.gather(search.with_keys(), search.with_one_key(), return_exceptions=True)
    progress: list[EntityProgress] = []
    for each in found:
        if isinstance(each, BaseException):
            raise each
        progress += each
    return progress


class _ProgressSearch:
    def __init__(self, bus: Bus, log: str, name: str) -> None:
        self._bus = bus
        self._transport = bus.transport
        self._realm = bus.subjects.realm
        self._log = log
        self._name = name

    async def with_keys(self) -> list[EntityProgress]:
        home = Home(self._realm, self._name)
        if not has_role(self._transport):
            return await self._from_records(home)
        # A role cannot even list a bucket that the realm lacks. The published record is less exact than the bucket.
        record = await self._bus.shared(ReaderRecords).read("entity", self._name)
        if not record.filters:
            return []
        published = EntityProgress(tuple(record.filters), max(record.settled.values(), default=0))
        return await self._from_records(home) or [published]

    async def with_one_key(self) -> list[EntityProgress]:
        shared = Home(self._realm, self._name, BUCKET)
        if found := await self._from_bucket(shared):
            return found
        for bucket in await self._other_buckets(shared):
            found += await self._from_bucket(Home(self._realm, self._name, bucket))
        return found

    async def _other_buckets(self, shared: Home) -> list[str]:
        """Return buckets only if a marker exists, so that an unrelated bucket's outage cannot block every start."""
        transport = self._transport
        if has_role(transport) or not isinstance(transport, Listing):
            return []
        if not await self._exists(self._log, shared.marker(0)):
            return []
        prefix = f"KV_{self._realm}_"
        streams = await transport.stream_names()
        return [each.removeprefix(prefix) for each in streams if each.startswith(prefix) and each != shared.stream]

    async def _from_bucket(self, home: Home) -> list[EntityProgress]:
        return await self._from_records(home) or await self._from_checkpoint(home)

    async def _from_records(self, home: Home) -> list[EntityProgress]:
        if not await self._exists(home.stream, home.subject(TYPES_KEY)):
            return []
        stored = await self._transport.last(home.stream, home.subject(TYPES_KEY))
        subjects = [home.subject(record_key(number)) for number in home.partitions]
        _, partitions = await read_current(self._transport, home.stream, subjects)
        try:
            types = EntityTypes.FromString(stored.body if stored else b"").types
            records = [EntityPartition.FromString(each.body) for each in partitions if each and each.body]
        except DecodeError:  # These keys hold an application's own data.
            return []
        filters = [pattern for each in types if is_event(each) for pattern in patterns_of(each, self._bus.subjects)]
        if not filters or not records:
            return []
        furthest = max(records, key=lambda each: each.position)
        if await LogHistory(self._transport, self._log).has_lost(LogWitness(furthest.position, furthest.position_s)):
            return []  # The position belongs to an earlier log.
        return [EntityProgress(tuple(filters), furthest.position, any(each.holder for each in records))]

    async def _from_checkpoint(self, home: Home) -> list[EntityProgress]:
        """Return the positions of a singleton that has not run since the upgrade from format 7."""
        if not await self._exists(home.stream, f"$KV.{self._realm}_{home.bucket}.{self._name}.*"):
            return []
        head = await newest_head(self._transport, self._realm, home.bucket, self._name)
        if head is None or head.progress is None:
            return []
        declared = {each.consumer: self._bus.subjects.durables(each.type, each.topic) for each in head.readers}
        return [
            EntityProgress(tuple(position.filters or declared.get(consumer, ())), position.after)
            for consumer, position in head.progress.positions.items()
        ]

    async def _exists(self, stream: str, pattern: str) -> bool:
        with suppress(*REFUSALS, NoStream, Unauthorized):
            return bool(await self._transport.subjects(stream, pattern))
        return False
