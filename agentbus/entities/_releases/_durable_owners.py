"""Finds the agents that have used each durable name, which the broker's consumers do not reveal."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection
from contextlib import suppress
from typing import cast

from ..._support._subjects import type_token
from ...errors import StorageFailed, Unauthorized
from ...messaging._bus import Bus
from ...messaging._durable._reader_records import ReaderRecords
from ...messaging._durable._realm_event_history import HistoryWriter, history_spec, read_entry
from ...storage._pending_write import REFUSALS
from ...transports._interface import StoredMessage

HISTORY_TIMEOUT_S = 5.0


async def durable_owners(bus: Bus, types: Collection[str]) -> defaultdict[str, set[str]]:
    """Return the known agents of at least those durable names that read `types`."""
    pairs = list(bus.shared(HistoryWriter).durables.items())
    records = bus.shared(ReaderRecords)
    # The stream may be missing or forbidden, which must not keep an entity from starting.
    with suppress(*REFUSALS, StorageFailed, Unauthorized, TimeoutError):
        pairs += await (_from_records(records, types) if records.enabled else _from_history(bus))
    owners = defaultdict[str, set[str]](set)
    for durable, agent in pairs:
        owners[durable].add(agent)
    return owners


async def _from_records(records: ReaderRecords, types: Collection[str]) -> list[tuple[str, str]]:
    pairs: list[tuple[str, str]] = []
    for consumer in await records.names("consumer"):
        durable, _, token = consumer.rpartition("--")
        if token in map(type_token, types) and (agent := (await records.read("consumer", consumer)).agent):
            pairs.append((durable, agent))
    return pairs


async def _from_history(bus: Bus) -> list[tuple[str, str]]:
    stream = history_spec(bus.subjects.realm).name
    patterns = [f"{bus.subjects.realm}.history.*.{kind}" for kind in ("started", "running")]
    pairs: set[tuple[str, str]] = set()
    complete = asyncio.Event()

    def receive(message: StoredMessage) -> None:
        entry = read_entry(message)
        if entry and isinstance(durables := entry.details.get("durables"), dict):
            pairs.update((name, str(agent)) for name, agent in cast("dict[str, object]", durables).items())
        if message.sequence >= end:
            complete.set()

    async with asyncio.timeout(HISTORY_TIMEOUT_S):
        newest = [await bus.transport.last(stream, pattern) for pattern in patterns]
        if end := max((each.sequence for each in newest if each), default=0):
            following = await bus.transport.follow(stream, patterns, receive, after=0)
            try:
                await complete.wait()
            finally:
                following.stop()
    return sorted(pairs)
