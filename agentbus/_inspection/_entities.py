"""Read the holders and the recorded types of a realm's entities from their buckets, which needs no running copy."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from time import monotonic, time

from google.protobuf.message import DecodeError

from .._readers._entities import event_filters, settled_in
from ..entities._codec import EntityCopy, EntityPartition, EntityTypes
from ..entities._model import PARTITIONS, TYPES_KEY, bucket_name, record_key
from ..errors import Unauthorized
from ..observability._counters import EntityStatistics
from ..transports._interface import StoredMessage
from ..transports.nats._api_calls import call_jetstream
from ._discovery import Service
from ._durable_names import DurableNames
from ._entity_liveness import CopyLiveness
from ._queries import CommandConnection

SKIP_S = 300.0
"""Seconds between two attempts to read a forbidden bucket. The server logs an error for each attempt."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EntityStatus:
    """An entity class that has run at some time.

    Attributes:
        holders: The number of partitions that each node holds.
        unheld: The number of partitions without a holder.
        unheld_s: When the first of those partitions was last written, by the local clock.
        waiting: If no partition is held, an upper bound on the unhandled events. Otherwise the copies report them.
    """

    name: str
    types: tuple[str, ...]
    holders: Mapping[str, int]
    unheld: int
    unheld_s: float
    waiting: int

    def copies(self, services: Iterable[Service]) -> list[EntityStatistics]:
        """Return the statistics of the entity's running copies."""
        return [each.entity for each in services if each.name == self.name and each.entity is not None]

    def backlog(self, services: Iterable[Service]) -> int:
        """Return an upper bound on the unhandled events, whether or not a copy is running."""
        return max(self.waiting, sum(each.backlog for each in self.copies(services)))


class Entities:
    """Reads the entities of one realm repeatedly."""

    def __init__(self, link: CommandConnection, realm: str, timeout_s: float) -> None:
        self._link = link
        self._realm = realm
        self._timeout_s = timeout_s
        self._skipped_until_s: dict[str, float] = {}

    async def read(self, streams: Iterable[str]) -> list[EntityStatus]:
        """`streams` are the names of the realm's streams. Raises `StorageFailed` or `NotConnected`."""
        prefix, found = f"KV_{self._realm}_{bucket_name('')}", list[EntityStatus]()
        skipped = self._skipped_until_s = {
            name: at_s for name, at_s in self._skipped_until_s.items() if at_s > monotonic()
        }
        liveness = CopyLiveness(self._link)
        for name in (stream.removeprefix(prefix) for stream in streams if stream.startswith(prefix)):
            try:
                if name not in skipped and (
                    status := await _read(self._link, liveness, self._realm, name, self._timeout_s)
                ):
                    found.append(status)
            except (DecodeError, Unauthorized):  # an application's own bucket, or an entity that the realm has removed
                skipped[name] = monotonic() + SKIP_S
        return found


async def _read(
    link: CommandConnection, liveness: CopyLiveness, realm: str, name: str, timeout_s: float
) -> EntityStatus | None:
    bucket = f"{realm}_{bucket_name(name)}"
    stream, prefix = f"KV_{bucket}", f"$KV.{bucket}."

    async def stored(subjects: Iterable[str]) -> list[StoredMessage]:
        found = await asyncio.gather(*(link.transport.last(stream, each, timeout_s=timeout_s) for each in subjects))
        return [each for each in found if each is not None]

    recorded = await link.transport.last(stream, prefix + TYPES_KEY, timeout_s=timeout_s)
    if recorded is None:
        return None
    types = tuple(EntityTypes.FromString(recorded.body).types)
    info = await call_jetstream(link, f"STREAM.INFO.{stream}", {"subjects_filter": f"{prefix}copy.*"}, timeout_s)
    broker_s, local_s = datetime.fromisoformat(info["ts"]).timestamp(), time()
    heartbeats = sorted(await stored(info["state"].get("subjects") or ()), key=lambda each: each.sequence)
    aged = [(EntityCopy.FromString(each.body), broker_s - each.time_s) for each in heartbeats]
    latest = {partition: copy.epoch for copy, _ in aged for partition in copy.partitions}
    copies = await liveness.running(name, [(copy, age_s) for copy, age_s in aged if copy.epoch in latest.values()])
    holders = {partition: copy.node for copy in copies for partition in copy.partitions}
    unheld = [partition for partition in range(PARTITIONS) if partition not in holders]
    records = await stored(prefix + record_key(partition) for partition in unheld)
    waiting = 0
    if not holders and (filters := event_filters(realm, types)):
        position = min((settled_in(EntityPartition.FromString(each.body)) for each in records), default=0)
        waiting = await DurableNames(link, realm, timeout_s).count_after(filters, position)
    return EntityStatus(
        name=name,
        types=types,
        holders=dict(sorted(Counter(holders.values()).items())),
        unheld=len(unheld),
        unheld_s=min((each.time_s for each in records), default=recorded.time_s) + local_s - broker_s,
        waiting=waiting,
    )
