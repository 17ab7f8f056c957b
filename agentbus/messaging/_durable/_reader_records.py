"""Lets nodes with identities find the log's readers, which an entity needs when it takes over from one.

Such a node may neither list consumers nor read the bucket of another node's entity. Readers therefore describe
themselves in ``{realm}.seen.{node}.reader.{kind}.{name}``, where the newest record of any node counts. The record of a
consumer reveals its name and its agent. The record of an entity has its subjects and the positions of its partitions.
A "state" record links an entity's subjects to its state's type and a key. An empty "receiver" record shows callers that
an entity exists. `_seen_horizon` removes old records.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from contextvars import Context
from typing import Literal, NamedTuple

from ..._concurrency._tasks import cancel, spawn
from ..._support._storage_defaults import REPLICAS
from ..._support._subjects import check_subject
from ...errors import AgentBusError, SubjectError, Unauthorized
from ...transports._interface import makes_streams
from ...transports._unguessable_ids import unguessable_id
from .._bus import Bus
from ._durable_streams import seen_spec
from ._realm_event_history import HistoryWriter

WRITE_S = 2.0
"""The shortest time between two writes of a record."""
RENEW_S = 86400.0

RecordKind = Literal["consumer", "entity", "state", "receiver"]


class ReaderRecord(NamedTuple):
    """An entity's subjects, and for each partition the sequence number up to which it has finished its events."""

    filters: Sequence[str] = ()
    settled: Mapping[int, int] = {}
    agent: str = ""
    """Only the record of a consumer has an agent."""


class ReaderRecords:
    """Writes and reads the records for one node: ``bus.shared(ReaderRecords)``.

    Attributes:
        enabled: Whether this node writes records.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._stream = seen_spec(bus.subjects.realm, REPLICAS).name
        self.enabled = not makes_streams(bus.transport)
        self._unwritten: dict[tuple[RecordKind, str], ReaderRecord] = {}
        self._written: dict[tuple[RecordKind, str], tuple[ReaderRecord, float]] = {}  # with the loop time
        self._task: asyncio.Task[None] | None = None

    def note(self, kind: RecordKind, name: str, record: ReaderRecord) -> None:
        """Write a record soon, unless this node has recently written the same one."""
        written, written_s = self._written.get((kind, name), (None, 0.0))
        if self.enabled and (record != written or self._bus.loop.time() - written_s >= RENEW_S):
            self._unwritten[kind, name] = record
            if self._task is None or self._task.done():
                self._task = spawn(self._run(), "readers: record", context=Context())

    def renew(self, kind: RecordKind) -> None:
        """Keep this node's records of a kind from expiring. Call this regularly."""
        for key, (record, _) in self._written.items():
            if key[0] == kind and key not in self._unwritten:
                self.note(*key, record)

    def note_consumer(self, consumer: str) -> None:
        """Record a consumer of this node."""
        agent = self._bus.shared(HistoryWriter).durables.get(consumer.rpartition("--")[0], "")
        self.note("consumer", consumer, ReaderRecord(agent=agent))

    def end(self) -> None:
        """Stop writing in the background."""
        self.enabled = False
        cancel(self._task)

    async def aclose(self) -> None:
        """Write the last positions."""
        if self._bus.transport.connected:
            await self._write_all()

    async def names(self, kind: RecordKind) -> list[str]:
        """Return the names of the recorded readers. Raises `AgentBusError`."""
        subjects = await self._bus.transport.subjects(self._stream, self._subject("*", kind, "*"))
        return sorted({subject.rpartition(".")[2] for subject in subjects})

    async def read(self, kind: RecordKind, name: str) -> ReaderRecord:
        """Return the newest record of a reader, or an empty one. Raises `AgentBusError`."""
        if stored := await self._bus.transport.last(self._stream, self._subject("*", kind, name)):
            with suppress(ValueError, TypeError, AttributeError, OverflowError, SubjectError):  # Any member can write.
                filters, settled, *rest = json.loads(stored.body)
                patterns = [check_subject(each, pattern=True) for each in filters]
                positions = {int(number): int(each) for number, each in settled.items()}
                return ReaderRecord(patterns, positions, str(rest[0]) if rest else "")
        return ReaderRecord()

    def _subject(self, node: str, kind: RecordKind, name: str) -> str:
        return f"{self._bus.subjects.realm}.seen.{node}.reader.{kind}.{name}"

    async def _run(self) -> None:
        while self._unwritten:
            try:
                await self._write_all()
            except Unauthorized:  # Only the role `agent` may write records.
                self.enabled = False
                self._unwritten.clear()
            except AgentBusError:
                pass  # The records stay unwritten until the next round.
            await asyncio.sleep(WRITE_S)

    async def _write_all(self) -> None:
        bus = self._bus
        for key, record in list(self._unwritten.items()):
            of_other_copies = (await self.read(*key) if record.settled else record).settled
            agent = [record.agent] if record.agent else []
            body = json.dumps([record.filters, {**of_other_copies, **record.settled}, *agent]).encode()
            subject = self._subject(bus.node, *key)
            await bus.transport.store(subject, body, message_id=unguessable_id(f"{subject}:{bus.clock_us()}"))
            self._written[key] = record, bus.loop.time()
            if self._unwritten.get(key) is record:
                del self._unwritten[key]
