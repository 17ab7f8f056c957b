"""Read the holders and the recorded types of entities and checkpointed agents, which needs no running copy."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from time import monotonic, time

from google.protobuf.message import DecodeError

from .._readers._entities import event_filters, settled_in
from .._readers._homes import Home
from ..entities._codec import EntityCopy, EntityPartition, EntityTypes
from ..entities._model import TYPES_KEY, record_key
from ..errors import Unauthorized
from ..observability._counters import EntityStatistics
from ..transports._interface import StoredMessage
from ..transports.nats._api_calls import call_jetstream
from ._discovery import Service
from ._durable_names import DurableNames
from ._entity_liveness import STALE_S, CopyLiveness
from ._queries import CommandConnection

SKIP_S = 300.0
"""Seconds between two attempts to read a forbidden bucket. The server logs an error for each attempt."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EntityStatus:
    """An entity class or a checkpointed agent that has run at some time.

    Attributes:
        holders: The number of partitions that each node holds.
        unheld: The number of partitions without a holder.
        unheld_s: When the first of those partitions was last written, by the local clock.
        committed_s: For an agent with one key, when it last committed, by the local clock.
        waiting: If no partition is held, an upper bound on the unhandled events. Otherwise the copies report them.
    """

    home: Home
    types: tuple[str, ...]
    replaced_consumers: tuple[str, ...]
    holders: Mapping[str, int]
    unheld: int
    unheld_s: float
    committed_s: float | None
    waiting: int

    @property
    def name(self) -> str:
        return self.home.name

    def copies(self, services: Iterable[Service]) -> list[EntityStatistics]:
        """Return the statistics of the entity's running copies."""
        return [each.entity for each in services if each.name == self.name and each.entity is not None]

    def backlog(self, services: Iterable[Service]) -> int:
        """Return an upper bound on the unhandled events, whether or not a copy is running."""
        return max(self.waiting, sum(each.backlog for each in self.copies(services)))


class Entities:
    """Reads the entities of one realm repeatedly."""

    def __init__(self, link: CommandConnection, timeout_s: float) -> None:
        self._link = link
        self._timeout_s = timeout_s
        self._skipped_until_s: dict[Home, float] = {}

    async def read(self, homes: Iterable[Home]) -> list[EntityStatus]:
        """Return the agents that have records in their homes, by name. Raises `StorageFailed` or `NotConnected`."""
        found: list[EntityStatus] = []
        skipped = self._skipped_until_s = {
            home: at_s for home, at_s in self._skipped_until_s.items() if at_s > monotonic()
        }
        liveness = CopyLiveness(self._link)
        for home in homes:
            try:
                if home not in skipped and (status := await _read(self._link, liveness, home, self._timeout_s)):
                    found.append(status)
            except DecodeError, Unauthorized:  # an application's own data, or an entity that the realm has removed
                skipped[home] = monotonic() + SKIP_S
        # A release that changes an agent's kind or bucket leaves the former records behind.
        found.sort(key=lambda each: (each.name, bool(each.holders), each.unheld_s))
        return list({each.name: each for each in found}.values())


async def _read(link: CommandConnection, liveness: CopyLiveness, home: Home, timeout_s: float) -> EntityStatus | None:
    async def stored(subjects: Iterable[str]) -> list[StoredMessage]:
        reads = (link.transport.last(home.stream, each, timeout_s=timeout_s) for each in subjects)
        return [each for each in await asyncio.gather(*reads) if each is not None]

    async def records_of(partitions: Iterable[int]) -> list[StoredMessage]:
        return await stored(home.subject(record_key(each)) for each in partitions)

    recorded = await link.transport.last(home.stream, home.subject(TYPES_KEY), timeout_s=timeout_s)
    if recorded is None or not recorded.body:
        return None
    types = EntityTypes.FromString(recorded.body)
    request = {"subjects_filter": home.subject("copy.*")}
    info = await call_jetstream(link, f"STREAM.INFO.{home.stream}", request, timeout_s)
    broker_s, local_s = datetime.fromisoformat(info["ts"]).timestamp(), time()
    committed_s = None
    if home.has_one_key:
        commits = await records_of(home.partitions)
        committed_s = max((each.time_s + local_s - broker_s for each in commits), default=None)
        heartbeats = _holder_as_heartbeat(home, commits)
    else:
        heartbeats = _current_heartbeats(await stored(info["state"].get("subjects") or ()), broker_s)
    copies = await liveness.running(home.name, heartbeats)
    holders = {partition: copy.node for copy in copies for partition in copy.partitions}
    unheld = [partition for partition in home.partitions if partition not in holders]
    records = await records_of(unheld)
    waiting = 0
    if not holders and (filters := event_filters(home.realm, types.types)):
        position = min((settled_in(EntityPartition.FromString(each.body)) for each in records), default=0)
        waiting = await DurableNames(link, home.realm, timeout_s).count_after(filters, position)
    return EntityStatus(
        home=home,
        types=tuple(types.types),
        replaced_consumers=tuple(types.replaced_consumers),
        holders=dict(sorted(Counter(holders.values()).items())),
        unheld=len(unheld),
        unheld_s=min((each.time_s for each in records), default=recorded.time_s) + local_s - broker_s,
        committed_s=committed_s,
        waiting=waiting,
    )


def _current_heartbeats(stored: Iterable[StoredMessage], broker_s: float) -> list[tuple[EntityCopy, float]]:
    """Return each heartbeat that is the latest claim to a partition, with its age in seconds."""
    ordered = sorted(stored, key=lambda each: each.sequence)
    aged = [(EntityCopy.FromString(each.body), broker_s - each.time_s) for each in ordered]
    latest = {partition: copy.epoch for copy, _ in aged for partition in copy.partitions}
    return [(copy, age_s) for copy, age_s in aged if copy.epoch in latest.values()]


def _holder_as_heartbeat(home: Home, commits: Iterable[StoredMessage]) -> list[tuple[EntityCopy, float]]:
    """An agent with one key stores no heartbeats. Its last commit names the holder, which must answer a ping."""
    records = (EntityPartition.FromString(each.body) for each in commits)
    holder = partial(EntityCopy, partitions=home.partitions, accepts_node_heartbeats=True)
    return [(holder(node=each.holder, epoch=each.epoch), STALE_S) for each in records if each.holder]
