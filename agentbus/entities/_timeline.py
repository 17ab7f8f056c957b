"""Reads the timeline of one key of an entity. It needs no running copy, and writes nothing.

The log has no index by key, so its newest events of the entity's types are searched. The record of the entity's methods
says which field holds the key, which makes the entity's class unnecessary.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing
from dataclasses import replace
from urllib.parse import quote

from google.protobuf.descriptor_pool import Default
from google.protobuf.message import Message

from .._support._subjects import check_name, type_name
from ..agents._handler_context import bus_of
from ..agents._realm_argument import transport_and_realm
from ..agents._request_and_gather import Speaker
from ..errors import SchemaMismatch, Unauthorized
from ..messaging._durable._dead_letters import DeadLetter, DeadLetters
from ..messaging._durable._records._stream import RecordStream
from ..messaging._encoding._inbound_message import Inbound
from ..messaging._encoding._serialization import full_name
from ..storage._declarations import decode_history
from ..storage._timelines._messages import Pools, log_name, open_event, parse_message, pool_of
from ..storage._timelines._model import Timeline, TimelineEntry
from ..storage.leases._leader_election import BUCKET
from ..transports._current_reads import read_current
from ..transports._interface import StoredMessage
from ._codec import AgentSnapshot, EntityMethod, EntityOpenKey, EntityPartition, EntityTypes, reminder_message
from ._entry_reader import EntryReader
from ._events import KEY_HEADER
from ._follower import last_sequence, read_range
from ._model import ABSENT, DAMAGED, ONE_KEY, checked_key, partition_of, record_key
from ._releases._conversion import damaged
from ._releases._cutovers import cutover_after
from ._releases._keys import has_recorded_key, recorded_key
from ._state_reader import BucketScan
from ._type_entries import is_event, receives, type_of

SEARCHED_EVENTS = 100_000
"""The number of the log's newest positions that are searched."""
SHOWN_EVENTS = 1000
LETTER_PAGE = 256
NO_LETTERS = "Dead letters are not shown, because only an operator may read them."


async def read_timeline(node: Speaker, entity: str, key: str | None = None) -> Timeline:
    """Return what happened to one key: its state, reminders, failures, and the events that the log still has.

    Example:
        timeline = await read_timeline(node, "orders", "order-7")
        print(timeline.state, [(entry.kind, entry.name) for entry in timeline.entries])

    No copy needs to run. An unknown key has the status ``absent``. The call searches the log and the dead letters, so
    it is meant for operators, and not for each request. `Timeline.gaps` says what could not be read.

    With identities, the node needs the identity of an operator or of the entity. With sites, it must be connected to
    the entity's home site.

    Args:
        node: A `Node` or a `Context`.
        entity: The agent name.
        key: Leave it out for a singleton.

    Raises:
        AgentNotFound: The entity has never run.
        Unauthorized: The identity may not read the entity.
        SchemaMismatch: The key is invalid, or its entry is damaged.
        StorageFailed, NotConnected: The broker is unavailable.
    """
    scan = BucketScan(*transport_and_realm(node), check_name(entity, "entity"), BUCKET if key is None else "")
    reader = KeyTimeline(node, scan, ONE_KEY if key is None else checked_key(key))
    await reader.load()
    return await reader.read()


class KeyTimeline:
    """Reads the timeline of one key. Call `load`, and then `read`.

    A reader that cannot wait for the log calls `search_events` in a task, and `known` for the result so far. All calls
    can be repeated, and a search continues where the previous search has ended or was cancelled.

    Attributes:
        work: The key's unfinished event or reminder, if it has one.
        is_searched: Whether a search has reached the end of the log.
    """

    def __init__(self, speaker: Speaker, scan: BucketScan, key: str) -> None:
        self.agent = scan.name
        self._speaker = speaker
        self._bus = bus_of(speaker)
        self._scan = scan
        self._key = key
        # `load` sets these fields.
        self._types = EntityTypes()
        self._entry = ABSENT
        self._position = 0  # how far the key's partition has read the log
        self.work: EntityOpenKey | None = None
        self._letters: Sequence[DeadLetter] = ()
        # `search_events` sets these fields.
        self._events: deque[tuple[int, TimelineEntry]] = deque(maxlen=SHOWN_EVENTS)  # with their sequence numbers
        self._searched = 0  # the last position of the log that was searched
        self.is_searched = False
        self._gaps: dict[str, None] = {}  # an ordered set

    async def load(self, letters: Sequence[DeadLetter] | None = None) -> bool:
        """Read all but the events. Return whether the key has a state, a reminder, open work or a dead letter.

        Args:
            letters: The key's dead letters, if the caller has them. Otherwise, all letters are searched.
        """
        self._types = await self._scan.record()
        self._entry = await EntryReader(self._scan.read).read(self._key)
        if self._entry is DAMAGED:
            raise damaged(self._key)
        (stored,) = await self._scan.read([record_key(partition_of(self._key))])
        partition = EntityPartition.FromString(stored.body if stored else b"")
        self._position = partition.position
        self.work = next((each for each in partition.open if each.key == self._key), None)
        try:
            self._letters = await self._find_letters() if letters is None else letters
        except Unauthorized:
            self._gaps[NO_LETTERS] = None
        return self._has_entry or self.work is not None or bool(self._letters)

    @property
    def _has_entry(self) -> bool:
        return bool(self._entry.state) or not all(each.cancelled for each in self._entry.reminders)

    async def _find_letters(self) -> list[DeadLetter]:
        letters = DeadLetters(self._speaker._port(), self._bus.shared(RecordStream).streams)  # pyright: ignore[reportPrivateUsage]
        found: list[DeadLetter] = []
        after = 0
        while page := await letters.ls(after=after, at_most=LETTER_PAGE):
            own = (each for each in page if each.behavior.partition(".")[0] == self.agent)
            found += (each for each in own if each.headers.get(KEY_HEADER) == quote(self._key))
            after = page[-1].number
        return found

    async def read(self, described: Pools = ()) -> Timeline:
        """Search the log, and return the timeline. `described` has the entity's types if this process may lack them."""
        await self.search_events(described)
        return self.known(described)

    def known(self, described: Pools = ()) -> Timeline:
        """Return the timeline with the events that have been found so far."""
        pools = self._pools(described)
        events = [replace(event, status=self._status_of(sequence)) for sequence, event in self._events]
        entries = [*events, *self._attempts(), *map(_failure, self._letters), *self._reminders(pools)]
        status = "idle" if self._has_entry else "absent"
        if self.work is not None and has_failed(self.work):
            status = "retrying"
        elif self.work is not None or any(each.status == "waiting" for each in events):
            status = "busy"
        return Timeline(
            agent=self.agent,
            id=self._key,
            status=status,
            state=self._state(pools) if self._has_entry else None,
            entries=tuple(sorted(entries, key=lambda each: each.time_s)),
            gaps=(*self._gaps, *self._state_gaps()),
        )

    def _pools(self, described: Pools) -> Pools:
        return *described, Default(), pool_of(self._types.files)

    def _state_gaps(self) -> tuple[str, ...]:
        version = self._entry.version or self._types.first_version
        if self._entry.state and any(version < last.version for last in decode_history(self._types.history)[-1:]):
            return (f"The state is not decoded, because it still has state_version {version}.",)
        return ()

    def _state(self, pools: Pools) -> Message | bytes:
        types, entry = self._types, self._entry
        is_snapshot = types.state == full_name(AgentSnapshot)  # Only its agent knows the format.
        return entry.state if is_snapshot or self._state_gaps() else parse_message(types.state, entry.state, pools)

    def _reminders(self, pools: Pools) -> Iterator[TimelineEntry]:
        for each in self._entry.reminders:
            if not each.dead and not each.cancelled:  # A dead reminder is one of the dead letters.
                value = parse_message(*reminder_message(each), pools)
                status = "pending" if each.series is None else "repeating"
                yield TimelineEntry(time_s=each.due_s, kind="reminder", name=each.name, status=status, value=value)

    def _attempts(self) -> Iterator[TimelineEntry]:
        work = self.work
        if work is not None and (failed := work.attempts - work.running) > 0:
            name = f"event {work.attempted}" if work.attempted else "the next reminder"
            time_s = work.first_attempt_s or work.time_s
            yield TimelineEntry(time_s=time_s, kind="attempt", name=name, status="failed", attempts=failed)

    # -- the events ----------------------------------------------------------------------------------------------------

    async def search_events(self, described: Pools = ()) -> None:
        """Search the part of the log that this reader has not searched yet."""
        pools = self._pools(described)
        async with aclosing(self._logged()) as messages:
            async for stored in messages:
                await self._examine(stored, pools)
                self._searched = stored.sequence
        self.is_searched = True

    async def _examine(self, stored: StoredMessage, pools: Pools) -> None:
        kind = type_name(stored.subject.split(".")[2])
        methods = list(self._receivers(stored))
        inbound = await open_event(self._bus, stored, kind) if methods else None
        if inbound is None or not any(_has_key(each, inbound, self._key) for each in methods):
            return
        if len(self._events) == SHOWN_EVENTS:
            self._gaps[f"Only the key's last {SHOWN_EVENTS:,} events are shown."] = None
        value = parse_message(kind, inbound.frame.payloads[0], pools, is_json=inbound.foreign == "json")
        event = TimelineEntry(time_s=stored.time_s, kind="event", name=kind, node=inbound.frame.source, value=value)
        self._events.append((stored.sequence, event))

    def _receivers(self, stored: StoredMessage) -> Iterator[EntityMethod]:
        """Yield the methods that receive an event, and whose keys can be found without their code."""
        cutover = cutover_after(self._types.cutovers, stored.sequence, stored.time_s)
        for method in self._types.methods if cutover is None else cutover.methods:
            if is_event(method.entry) and receives(method.entry, stored.subject, self._bus.subjects):
                if has_recorded_key(method):
                    yield method
                else:
                    self._gaps[f"The events of {method.name} are not shown, because a function finds their key."] = None

    def _status_of(self, sequence: int) -> str:
        if any(each.sequence == sequence for each in self._letters):
            return "failed"
        is_open = self.work is not None and 0 < self.work.first <= sequence
        return "waiting" if is_open or sequence > self._position else "stored"

    async def _logged(self) -> AsyncGenerator[StoredMessage]:
        """Yield the newest events of the entity's types, oldest first."""
        transport, log = self._bus.transport, log_name(self._bus)
        methods = [*self._types.methods, *(each for cutover in self._types.cutovers for each in cutover.methods)]
        kinds = sorted({type_of(each.entry) for each in methods if is_event(each.entry)})
        filters = [pattern for kind in kinds for pattern in self._bus.subjects.durables(kind)]
        if not filters:
            return
        state, newest = await read_current(transport, log, filters)
        end = last_sequence(newest)
        position = max(self._searched, end - SEARCHED_EVENTS)
        if position > self._searched and position >= state.first:
            self._gaps[f"Only the last {SEARCHED_EVENTS:,} events of the log were searched."] = None
        async with aclosing(read_range(transport, log, filters, position, end)) as messages:
            async for message in messages:
                yield message


def has_failed(work: EntityOpenKey) -> bool:
    """Return whether a key's unfinished event or reminder has a failed attempt."""
    return work.attempts > work.running


def _has_key(method: EntityMethod, inbound: Inbound, key: str) -> bool:
    try:
        return recorded_key(method, inbound) == key
    except SchemaMismatch:
        return False


def _failure(letter: DeadLetter) -> TimelineEntry:
    return TimelineEntry(
        time_s=letter.time_s,
        kind="failure",
        name=letter.behavior.partition(".")[2],
        status=f"dead letter {letter.number}",
        attempts=letter.attempts,
        error=letter.reason,
    )
