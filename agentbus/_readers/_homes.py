"""Find where a realm's agents store their positions in the log.

An entity with keys has a bucket of its own. An agent with one key shares a bucket that it can choose, and nothing
records that choice, so all buckets are searched. A singleton that has not run since the upgrade from format 7 still has
its positions in its checkpoint.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from time import monotonic
from typing import NamedTuple

from .._support._storage_defaults import ONE_KEY_MARKER
from ..entities._model import ONE_KEY, PARTITIONS, TYPES_KEY, bucket_name, one_key_prefix, partition_of
from ..errors import CheckpointInvalid, Unauthorized
from ..storage.checkpoints._codec import Head, read_head
from ..storage.leases._leader_election import BUCKET
from ..transports._interface import Transport

SEARCH_S = 60.0
"""Seconds for which `HomeSearch` reuses what it has found in a bucket other than ``checkpoints``."""


@dataclass(frozen=True, slots=True)
class Home:
    """The place of an agent's records. `shared_bucket` is empty for an entity with keys."""

    realm: str
    name: str
    shared_bucket: str = ""

    @property
    def has_one_key(self) -> bool:
        return bool(self.shared_bucket)

    @property
    def bucket(self) -> str:
        """The name of the bucket, without the realm."""
        return self.shared_bucket or bucket_name(self.name)

    @property
    def stream(self) -> str:
        return f"KV_{self.realm}_{self.bucket}"

    @property
    def partitions(self) -> Sequence[int]:
        return (partition_of(ONE_KEY),) if self.has_one_key else range(PARTITIONS)

    def key(self, record: str) -> str:
        """Return the key in the bucket for the name of a record, such as `TYPES_KEY`."""
        return one_key_prefix(self.name) + record if self.has_one_key else record

    def subject(self, record: str) -> str:
        """Like `key`, but return the subject in the bucket's stream."""
        return f"$KV.{self.realm}_{self.bucket}.{self.key(record)}"

    def marker(self, partition: int) -> str:
        """Return a pattern for the subject of a partition's marker."""
        owner = f"{ONE_KEY_MARKER}.{self.name}" if self.has_one_key else f"{self.bucket}.{partition}"
        return f"{self.realm}.marker.*.{owner}"


class FormerPosition(NamedTuple):
    """A singleton has finished the events that match `filters` up to `settled`, in place of the consumer."""

    agent: str
    consumer: str
    filters: Sequence[str]
    settled: int


@dataclass(slots=True)
class StoredAgents:
    """The result of a search.

    Attributes:
        homes: A home may have no records, because its agent is deleted or has never run, or is an application's data.
        checkpoints: The newest head of each singleton whose checkpoint has positions, and is not imported yet.
    """

    homes: list[Home] = field(default_factory=list[Home])
    checkpoints: dict[str, Head] = field(default_factory=dict[str, Head])

    def former_positions(self) -> Iterator[FormerPosition]:
        """Yield the positions in `checkpoints`."""
        for agent, head in self.checkpoints.items():
            for consumer, each in head.progress.positions.items() if head.progress else ():
                yield FormerPosition(agent, consumer, each.filters, min(each.open, default=each.after + 1) - 1)


async def one_key_homes(transport: Transport, realm: str, bucket: str) -> list[Home]:
    """Return the agents with one key in a bucket. Raises `StorageFailed`, `Unauthorized` or `NotConnected`."""
    pattern = Home(realm, "*", bucket)
    subjects = await transport.subjects(pattern.stream, pattern.subject(TYPES_KEY))
    return [Home(realm, subject.split(".")[2], bucket) for subject in sorted(subjects)]


async def lease_names(transport: Transport, realm: str) -> list[str]:
    """Return the names of the leases in ``checkpoints``, including the released ones. Raises as `one_key_homes`."""
    subjects = await transport.subjects(f"KV_{realm}_{BUCKET}", f"$KV.{realm}_{BUCKET}.*.lease")
    return sorted(subject.split(".")[2] for subject in subjects)


async def newest_head(transport: Transport, realm: str, bucket: str, name: str) -> Head | None:
    """Return the head of an agent's newest checkpoint in the slots. Raises the same errors as `one_key_homes`."""
    where = f"{realm}_{bucket}"
    slots = await asyncio.gather(*(transport.last(f"KV_{where}", f"$KV.{where}.{name}.{n}") for n in (0, 1)))
    heads: list[Head] = []
    for stored in filter(None, slots):
        with suppress(CheckpointInvalid):  # deleted, imported, or not a checkpoint
            heads.append(read_head(stored.body, ""))
    return max(heads, key=lambda each: each.number, default=None)


class HomeSearch:
    """Searches the buckets of one realm repeatedly. Use a new instance for a result without reused parts."""

    def __init__(self, transport: Transport, realm: str) -> None:
        self._transport = transport
        self._realm = realm
        self._searched: dict[str, tuple[float, StoredAgents]] = {}  # by bucket, with the time of the search

    async def read(self, streams: Sequence[str]) -> StoredAgents:
        """`streams` are the names of the realm's streams. Raises `StorageFailed` or `NotConnected`."""
        prefix = f"KV_{self._realm}_"
        buckets = sorted(each.removeprefix(prefix) for each in streams if each.startswith(prefix))
        leases: list[str] = []
        if BUCKET in buckets:
            with suppress(Unauthorized):
                leases = await lease_names(self._transport, self._realm)
        entities = (each.removeprefix(bucket_name("")) for each in buckets if each.startswith(bucket_name("")))
        result = StoredAgents([Home(self._realm, name) for name in entities])
        self._searched = {bucket: self._searched[bucket] for bucket in buckets if bucket in self._searched}
        for bucket in buckets:
            searched_s, found = self._searched.get(bucket, (-inf, StoredAgents()))
            if bucket == BUCKET or monotonic() - searched_s >= SEARCH_S:
                found = await self._search(bucket, leases)
                self._searched[bucket] = monotonic(), found
            result.homes += found.homes
            result.checkpoints |= found.checkpoints
        return result

    async def _search(self, bucket: str, leases: Sequence[str]) -> StoredAgents:
        found = StoredAgents()
        with suppress(Unauthorized):  # The realm has removed the bucket, so no agent can use it.
            found.homes = await one_key_homes(self._transport, self._realm, bucket)
            for name in leases:
                head = await newest_head(self._transport, self._realm, bucket, name)
                if head is not None and head.progress is not None and head.progress.positions:
                    found.checkpoints[name] = head
        return found
