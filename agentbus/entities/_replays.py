"""Detects copies of signed events, with replay windows that are committed together with a partition's position.

An event is checked once, when the position moves past it. The checks therefore follow the order of the log however far
a key is behind, and a rollback or a restore of the position also undoes them. An event that does not pass is listed in
`Lane.unverified`, and is checked again before its handler.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, defaultdict
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from .._support._storage_defaults import FORGOTTEN_S
from ..errors import AgentBusError, Unauthorized
from ..messaging._durable._seen_horizon import FIRST_S, horizon_s
from ..storage import Delete, Put
from ..storage._pending_write import PendingWrite
from ._events import LogEvent, replays
from ._machine import Partition
from ._store import EntityStore

if TYPE_CHECKING:
    from ..security._replay_claim_pages import Page

CACHED_PAGES = 1024
MAX_CHANGED_PAGES = 256
"""With more changed pages in a partition, the reader waits for a commit."""


class ReplayPages:
    """The pages of replay windows of all partitions of one copy. Without identities, there are none."""

    def __init__(self, store: EntityStore) -> None:
        self._store = store
        self._pages: dict[Partition, OrderedDict[str, Page]] = {}
        self._changed: defaultdict[Partition, dict[str, Page]] = defaultdict(dict)
        self._loading = 0

    async def load(self, wanted: Iterable[tuple[Partition, LogEvent]]) -> None:
        """Load the pages of events. They stay in memory until the caller's next ``await``."""
        names = {(partition, event.page): None for partition, event in wanted if event.page}
        missing = [(partition, name) for partition, name in names if name not in self._pages.get(partition, ())]
        if not missing:
            return
        self._loading += 1
        try:
            keys = [f"seen.{partition.number}.{name}" for partition, name in missing]
            found = await self._store.persist(partial(self._store.read, keys))
        finally:
            self._loading -= 1
        for (partition, name), stored in zip(missing, found, strict=True):
            if partition.active:
                page = replays().Page.from_bytes(stored.body if stored else b"")
                self._pages.setdefault(partition, OrderedDict()).setdefault(name, page)

    def claim(self, partition: Partition, event: LogEvent, *, complete: bool = True) -> Unauthorized | None:
        """Record an event whose page is loaded, or return why it is refused."""
        if event.opened is None:
            return None
        pages = self._pages[partition]
        pages.move_to_end(event.page)
        page = pages[event.page]
        changed = self._changed[partition]
        changed[event.page] = page
        # A page is written whenever the position is, so it needs no commit of its own unless the reader waits.
        if len(changed) > MAX_CHANGED_PAGES:
            partition.mark_dirty()
        return replays().claim(page, event.opened, event.stored.subject, event.sequence, complete=complete)

    def changed(self, partition: Partition) -> int:
        """Return the number of pages that the partition's next commit must write."""
        return len(self._changed.get(partition, ()))

    @property
    def most_changed(self) -> int:
        """The highest result of `changed` for any partition."""
        return max(map(len, self._changed.values()), default=0)

    def take_changes(self, partition: Partition) -> list[Put]:
        """Return those writes, and evict pages that earlier commits have stored."""
        changed = self._changed.pop(partition, {})
        pages = self._pages.get(partition)
        while pages and len(pages) > CACHED_PAGES and not self._loading and next(iter(pages)) not in changed:
            pages.popitem(last=False)
        return [Put(f"seen.{partition.number}.{name}", page.to_bytes()) for name, page in changed.items()]

    async def remove_old_pages(self) -> None:
        """Delete the stored pages that no event in the log can need, until cancelled. See `_seen_horizon`."""
        bucket = self._store.bucket
        while True:
            await asyncio.sleep(FIRST_S)
            with suppress(AgentBusError):  # After a conflict, the page is in use again, or another copy is faster.
                page = await bucket.first_after("seen.>", 0)
                before_s = horizon_s((await self._store.read_log_end()).state) if page else 0.0
                while page is not None and page.time_s < before_s:
                    await PendingWrite(bucket, [Delete(page.entry.key, page.entry.revision, ttl_s=FORGOTTEN_S)]).send()
                    page = await bucket.first_after("seen.>", page.entry.revision)

    def forget(self, partition: Partition) -> None:
        """Drop the pages of a partition that is no longer held."""
        self._pages.pop(partition, None)
        self._changed.pop(partition, None)
