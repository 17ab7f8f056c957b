"""Reads the entries of keys, and the index of reminders, from the bucket in batches."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import closing
from functools import partial
from itertools import islice

from ..errors import AgentBusError
from ..transports._current_reads import read_current
from ..transports._interface import StoredMessage
from ._codec import DUE
from ._follower import PacedFollower
from ._machine import Lane, Partition
from ._model import EntryChunks, KeyEntry, entry_key, key_of
from ._store import READS_AT_ONCE, EntityStore

INDEX_CHUNK = 1024


class EntryLoader:
    """Loads the entries of the keys that are not cached.

    Args:
        loaded: Called with each lane that has received its entry.
        progressed: Called after each batch.

    Attributes:
        waiting: The lanes without an entry, oldest first.
    """

    def __init__(self, store: EntityStore, loaded: Callable[[Lane], None], progressed: Callable[[], None]) -> None:
        self._store = store
        self._loaded = loaded
        self._progressed = progressed
        self._wanted = asyncio.Event()
        self.waiting: dict[Lane, None] = {}

    def load(self, lane: Lane) -> None:
        """Ask for a lane's entry. Asking again changes nothing."""
        self.waiting[lane] = None
        self._wanted.set()

    async def load_entries(self) -> None:
        """Serve the waiting lanes until cancelled."""
        while True:
            await self._wanted.wait()
            while lanes := list(islice(self.waiting, READS_AT_ONCE)):
                found = await self._store.persist(partial(self._store.read, [entry_key(lane.key) for lane in lanes]))
                for lane, stored in zip(lanes, found, strict=True):
                    entry, chunks = await self._complete(lane.key, stored)
                    del self.waiting[lane]
                    lane.partition.set_entry_chunks(lane.key, chunks)
                    lane.set_entry(entry)
                    self._loaded(lane)
                self._progressed()
            self._wanted.clear()

    async def _complete(self, key: str, stored: StoredMessage | None) -> tuple[KeyEntry, EntryChunks]:
        complete = self._store.entries.complete
        try:  # Most entries need no further read, and a retry loop would slow them down.
            return await complete(key, stored)
        except AgentBusError:
            return await self._store.persist(partial(complete, key, stored))


async def load_index(store: EntityStore, partitions: Mapping[str, Partition], progressed: Callable[[], None]) -> None:
    """Merge the stored index of reminders into partitions, which are given by their numbers as text."""
    # With several filters, nats-server would search all subjects of a block for each message.
    transport = store.transport
    bucket = store.bucket
    pattern = bucket.pattern(f"due.{next(iter(partitions))}.*" if len(partitions) == 1 else "due.>")
    for partition in partitions.values():
        partition.due.begin_loading()
    after = 0
    messages = ()
    with closing(PacedFollower(transport, bucket.name, [pattern])) as reader:
        while any(each.active for each in partitions.values()):
            if not messages:  # The newest entry may be a deletion marker that has expired since.
                _, (newest,) = await read_current(transport, bucket.name, [pattern])
                reader.expected = newest.sequence if newest else 0
            if after >= reader.expected:
                return
            for message in (messages := await reader.read(after, INDEX_CHUNK)):
                after = message.sequence
                partition = partitions.get(message.subject.rsplit(".", 2)[1])
                if partition is not None and len(message.body) == DUE.size:
                    partition.due.merge(key_of(message.subject), *DUE.unpack(message.body))
            progressed()
