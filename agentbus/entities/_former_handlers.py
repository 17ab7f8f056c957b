"""Continues the work that an agent's durable handlers did before they became transactions.

Each of those handlers had a position of its own, with gaps, whereas a key has one position. `_singletons._import`
therefore starts the key at the earliest unfinished event, and records the positions. A method skips the events that its
predecessor has finished. An event that the predecessor may have begun keeps its attempts, its ids and its idempotency
key, and the events that were published for it are not published again.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cached_property

from .._support._subjects import matches
from ..agents._agent_and_node_views import AgentView
from ..agents._repetition._stored_records import StoredRecords
from ..errors import SchemaMismatch, Unauthorized
from ..messaging._durable._delivery_attempt_store import AttemptStore
from ..messaging._durable._records._scope import InheritedRecords, RecordScope
from ..messaging._durable._records._stream import RecordStream
from ..messaging._durable._retry_policy import Attempts, RetryPolicy
from ..messaging._encoding._idempotency import Attempt, event_origin
from ..storage.checkpoints._codec import decode_position
from ..storage.checkpoints._positions import TIME_TOLERANCE_S
from ..transports._interface import Job, StoredMessage, storage_time_s
from ._changes import Transaction
from ._codec import EntityMethod, FormerProgress
from ._releases._cutovers import predecessors
from ._type_entries import receives
from ._workers import KeyedEventWorker

CONSUMERS_HEADER = "Agentbus-Entity-Consumers"


def letter_consumers(headers: Mapping[str, str] | None, subject: str, key_header: str) -> Sequence[str]:
    """Return the former consumers to which a retried dead letter belongs, or none for all methods."""
    headers = headers or {}
    if CONSUMERS_HEADER in headers:
        return headers[CONSUMERS_HEADER].split(",")
    return () if key_header in headers else (subject.rpartition(".")[2],)


class PublishedEvents:
    """Finds the events that an agent has published between two sequence numbers of the log."""

    def __init__(self, host: AgentView, start: int, end: int) -> None:
        self._bus = host.port.bus
        self._source = host.port.source
        self._start = start
        self._end = end
        self._ids: dict[str, set[bytes]] = {}  # by subject

    async def contains(self, subject: str, stable_id: bytes) -> bool:
        """Return whether there is such an event. Raises the errors of the storage."""
        if subject not in self._ids:
            self._ids[subject] = await self._read(subject)
        return stable_id in self._ids[subject]

    async def _read(self, subject: str) -> set[bytes]:
        log = self._bus.shared(RecordStream).streams.log
        ids: set[bytes] = set()
        after = self._start
        while (event := await self._bus.transport.after(log, subject, after)) and event.sequence <= self._end:
            after = event.sequence
            with suppress(SchemaMismatch, Unauthorized):
                frame, opened = self._bus.reading.open(event.subject, event.body, "", "", True)
                if frame.source == self._source and (opened is not None or self._bus.guard is None):
                    ids.add(frame.stable_id)
        return ids


class FormerHandler:
    """One handler, as `FormerProgress.Handler` describes it."""

    def __init__(self, host: AgentView, stored: FormerProgress.Handler, published: PublishedEvents) -> None:
        self._port = host.port
        self._bus = host.port.bus
        self._seeds = stored.seeds
        self._published = published
        self.method = EntityMethod(entry=stored.entry, name=stored.method)
        self.consumer = stored.name.partition("#")[0]
        self.events = decode_position(stored.events)
        self.letters = decode_position(stored.letters)
        self._scope = RecordScope(self.consumer)

    @cached_property
    def _inherited(self) -> InheritedRecords:
        return InheritedRecords(self._bus, self._scope)

    def seed_of(self, job: Job) -> str:
        """Return the seed of an event's ids, or an empty string if the handler cannot have begun the event."""
        stored_s = storage_time_s(job) - TIME_TOLERANCE_S
        for each in self._seeds:
            if stored_s <= each.until_s and any(matches(pattern, job.subject) for pattern in each.filters):
                return each.seed
        return ""

    async def attempts(self, job: Job, policy: RetryPolicy) -> Attempts | None:
        """Return the handler's stored attempts at an event. Raises the errors of the storage."""
        if not policy.exact and job.sequence not in self.events.open:
            return None
        streams = self._bus.shared(RecordStream).streams
        return await AttemptStore(self._bus, streams.seen, self.consumer, streams.ensure_seen).stored(job)

    def hand_over(self, transaction: Transaction, *, was_attempted: bool) -> None:
        """Give the method that is about to start the ids and the records that this handler had for its event."""
        inbound = transaction.inbound
        job = inbound.job
        assert job is not None
        # Each site handles every event, so the events that its handlers publish have their own ids.
        place = self._bus.shared(RecordStream).streams.place
        site = "" if place is None or place.at_hub else place.domain
        event = inbound.work_id(self._bus.users.scope)
        if not inbound.frame.source:
            event = f"{event} {storage_time_s(job)!r}"
        ids = Attempt(event_origin(f"{site} {self.seed_of(job)}", event, inbound.subject, inbound.frame.payloads[0]))
        inherited = None if was_attempted or getattr(job, "is_retried_letter", False) else self._inherited
        records = None
        if inherited is None or not inherited.is_empty:
            records = StoredRecords(self._port, self._scope, ids.origin, job, inherited)
        transaction.adopt_ids(ids, self._scope, records)
        transaction.was_published = self._published.contains


class FormerHandlers:
    """The contents of `EntityTypes.former`.

    Attributes:
        until_s: The events that were stored after this time are not affected.
    """

    def __init__(self, host: AgentView, stored: bytes) -> None:
        self.stored = stored
        self._name = host.name
        self._subjects = host.port.bus.subjects
        self._progress = progress = FormerProgress.FromString(stored)
        published = PublishedEvents(host, progress.start, progress.end)
        self._handlers = [FormerHandler(host, each, published) for each in progress.handlers]
        self._skipped = {
            (each.sequence, each.time_s, consumer) for each in progress.skipped for consumer in each.consumers or [""]
        }
        self.until_s = max([progress.end_s, *(each.time_s for each in progress.skipped)]) + TIME_TOLERANCE_S

    def predecessors(self, subject: str, workers: Sequence[KeyedEventWorker]) -> dict[KeyedEventWorker, FormerHandler]:
        """Return the predecessors of those methods that have one. `workers` are all that receive a subject."""
        handlers = {each.method.entry: each for each in self._handlers}
        earlier = [each.method for each in self._handlers if receives(each.method.entry, subject, self._subjects)]
        found = predecessors(earlier, [each.method for each in workers])
        return {workers[index]: handlers[method.entry] for index, method in found.items()}

    def has_handled(self, handler: FormerHandler | None, event: StoredMessage) -> bool:
        """Return whether the method with this predecessor must skip an event."""
        if self._is_skipped(event, handler.consumer if handler else ""):
            return True
        return handler is not None and handler.events.contains(event.sequence, event.time_s)

    def _is_skipped(self, event: StoredMessage, consumer: str) -> bool:
        return any((event.sequence, event.time_s, each) in self._skipped for each in ("", consumer))

    def has_consumer(self, consumer: str) -> bool:
        """Return whether any former handler has stored its dead letters under this name."""
        return any(each.consumer == consumer for each in self._handlers)

    def receiver_of_letter(self, consumer: str, letter: StoredMessage) -> str:
        """Return the consumer that stands for the one to which a letter was sent, or an empty string to skip it."""
        if self._is_skipped(letter, consumer):
            return ""
        handlers = [each for each in self._handlers if each.consumer == consumer]
        if not handlers:
            return "" if letter.time_s <= self._progress.end_s and letter.sequence <= self._progress.end else consumer
        if all(each.letters.contains(letter.sequence, letter.time_s) for each in handlers):
            return ""
        return f"{self._name}--{consumer.rpartition('--')[2]}"
