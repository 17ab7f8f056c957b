"""Removes the payload of a large event after the event itself.

JetStream cannot link the messages of two streams. The location of a payload therefore names the type of its event, and
a position of the log before that event. The event is the first one from there on whose body contains the location. A
retried dead letter refers to the same location.

Some payloads have no known event, because their publisher was killed, or because their location has the format of
agentbus 0.5.0. Such a payload is removed when the log has no event left that could refer to it.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from math import inf

from ...._support._subjects import Subjects, type_token
from ....transports._current_reads import lost_by_leader, next_in_any_replica
from ....transports._interface import StoredMessage, StreamLimits, StreamState, Transport
from ..._bus import Bus
from ..._ports._room_gate import RoomGate
from .._durable_streams import CONTENT_MARGIN_S, content_spec, log_spec
from .._retention import Reader
from ._copies import layout_of
from ._holds import Hold
from ._removal import first_after, for_each
from ._survey import RETURNED

_TOKEN = r"[0-9a-f]+-\d+~([^~.\s*>]+)~(\d{1,19})~"
_LOCATION, _REFERENCE = re.compile(_TOKEN), re.compile(rf"\.({_TOKEN})".encode())


def new_location(bus: Bus, type_name: str) -> str:
    """Return the location for the payload of an event that this node is about to publish."""
    log = bus.shared(RoomGate).state
    return f"{bus.node}.{bus.epoch:x}-{bus.take_numbers(1)}~{type_token(type_name)}~{log.last if log else 0}~"


@dataclass(slots=True)
class StoredPayload:
    """A stored payload.

    Attributes:
        pattern: The subjects of its pieces.
        filters, start: Its event matches these patterns, and follows this sequence number.
        events: The events that refer to it, without their bodies. They may have been removed since.
        stored_s: The Unix time of its first piece, or 0 until that is needed.
    """

    pattern: str
    filters: Sequence[str]
    start: int
    pieces: int = 0
    events: dict[int, StoredMessage] = field(default_factory=dict[int, StoredMessage])
    stored_s: float = 0.0


class PayloadIndex:
    """The payloads in the content stream of one place. Its methods raise `AgentBusError`.

    Args:
        is_copy: Whether the log copies from outboxes. An event can then arrive at any time before or after its payload.
    """

    def __init__(self, transport: Transport, realm: str, *, is_copy: bool) -> None:
        self._transport = transport
        self._subjects = Subjects(realm)
        self._is_copy = is_copy
        self._log = log_spec(realm, StreamLimits()).name
        self._content = content_spec(realm, StreamLimits()).name
        self._letters = self._subjects.durables(RETURNED)
        self._payloads: dict[str, StoredPayload] = {}  # by the subject of the pieces, without its last token
        self._heads: dict[str, list[str]] = {}  # those keys, by their own last token
        self._early: dict[str, StoredMessage] = {}  # the events that were found before their payloads
        self._searched: dict[tuple[Sequence[str], int], int] = {}  # how far each search has come
        self._end = 0

    async def update(self, log: StreamState) -> None:
        """List the payloads, and find their events. Call this before events are removed."""
        if log.last < self._end:  # The log was restored.
            self._payloads, self._early, self._searched = {}, {}, {}
        self._end = log.last
        known, self._payloads = self._payloads, {}
        for subject in await self._transport.subjects(self._content, f"{self._subjects.realm}.content.*.*.*"):
            head = subject.rpartition(".")[0]
            if "*" not in head and ">" not in head:
                if head not in self._payloads:
                    self._payloads[head] = replace(known.get(head) or self._payload_at(head), pieces=0)
                self._payloads[head].pieces += 1
        self._heads = {}
        for head in self._payloads:
            self._heads.setdefault(head.rpartition(".")[2], []).append(head)
        for head, payload in self._payloads.items():
            if _LOCATION.fullmatch(head.rpartition(".")[2]) and not payload.events:
                await self._search(payload.filters, payload.start, head)
        await self._search(self._letters, 0)
        wanted = {(each.filters, each.start) for each in self._payloads.values() if self._is_copy or not each.events}
        self._searched = {key: at for key, at in self._searched.items() if key in wanted or key[0] == self._letters}
        self._early = {key: each for key, each in self._early.items() if log.time_s - each.time_s < CONTENT_MARGIN_S}

    def _payload_at(self, head: str) -> StoredPayload:
        location = _LOCATION.fullmatch(head.rpartition(".")[2])
        if location is None:
            return StoredPayload(f"{head}.*", (f"{self._subjects.realm}.log.>",), 0)
        subject = f"{self._subjects.realm}.log.{location[1]}"
        payload = StoredPayload(f"{head}.*", (subject, f"{subject}.>"), 0 if self._is_copy else int(location[2]))
        if (event := self._early.pop(location[0], None)) is not None:
            payload.events[event.sequence] = event
        return payload

    async def _search(self, filters: Sequence[str], start: int, wanted: str = "") -> None:
        """Note the references in the matching events, until the payload `wanted` has an event or cannot have one."""
        position = self._searched.get((filters, start), start)
        while event := await first_after(self._transport, self._log, filters, position):
            position = self._searched[filters, start] = event.sequence
            for reference in _REFERENCE.findall(event.body):
                self._note(reference[0].decode(errors="replace"), replace(event, body=b""))
            if (payload := self._payloads.get(wanted)) is None:
                continue
            if payload.events or not (self._is_copy or event.time_s < await self._stored_s(payload) + CONTENT_MARGIN_S):
                return

    def _note(self, location: str, event: StoredMessage) -> None:
        if location not in self._heads:
            self._early[location] = event
        for head in self._heads.get(location, ()):
            self._payloads[head].events[event.sequence] = event

    async def _stored_s(self, payload: StoredPayload) -> float:
        if not payload.stored_s:
            piece = await self._transport.after(self._content, payload.pattern, 0)
            payload.stored_s = piece.time_s if piece else inf
        return payload.stored_s

    def finished_events(self, holds: Sequence[Hold], pieces: float) -> list[int]:
        """Return the oldest events that none of the holds needs, until their payloads have this many pieces."""
        found: list[int] = []
        linked = [each for each in self._payloads.values() if each.events]
        for payload in sorted(linked, key=lambda each: max(each.events)):
            is_needed = any(hold.needs(event) for event in payload.events.values() for hold in holds)
            if pieces > 0 and not is_needed and max(payload.events) <= self._end:
                found += payload.events
                pieces -= payload.pieces
        return found

    def needed_among(self, sequences: Sequence[int], holds: Sequence[Hold]) -> Counter[Reader]:
        """Count for each reader how many of some large events it needs."""
        events = {at: event for payload in self._payloads.values() for at, event in payload.events.items()}
        return Counter(hold.reader for hold in holds for at in sequences if hold.reader and hold.needs(events[at]))

    def held_shares(self, holds: Sequence[Hold], content: StreamState) -> dict[Reader, float]:
        """Return the fraction of the content stream's limit that the unfinished events of each reader use."""
        shares: dict[Reader, float] = {}
        for payload in self._payloads.values():
            events = payload.events.values()
            for reader in {hold.reader for hold in holds if any(map(hold.needs, events))}:
                if reader is not None:
                    share = content.fullest[1] * payload.pieces / max(1, content.messages)
                    shares[reader] = shares.get(reader, 0.0) + share
        return shares

    async def unused(self, now_s: float, holds: Sequence[Hold]) -> list[StoredPayload]:
        """Return the payloads of the last `update` whose events are gone from all replicas, and forget them."""
        layout = await layout_of(self._transport, self._log) if self._is_copy else None
        has_all = not self._is_copy or bool(layout and all(s.active and not s.lag for s in layout.sources.values()))

        async def is_unused(payload: StoredPayload) -> bool:
            if payload.events:
                return not any([await self._is_in_log(event, holds) for event in payload.events.values()])
            if not has_all or now_s - await self._stored_s(payload) < CONTENT_MARGIN_S:
                return False
            searches = (payload.filters, payload.start), (self._letters, 0)
            for find in (first_after, lost_by_leader):
                for filters, start in searches:
                    event = await find(self._transport, self._log, filters, start)
                    if event is not None and event.time_s <= payload.stored_s + CONTENT_MARGIN_S:
                        return False
            return True

        heads = list(self._payloads)
        verdicts = await for_each(is_unused, list(self._payloads.values()))
        return [self._payloads.pop(head) for head, is_gone in zip(heads, verdicts, strict=True) if is_gone]

    async def _is_in_log(self, event: StoredMessage, holds: Sequence[Hold]) -> bool:
        if any(hold.needs(event) for hold in holds):
            found = await next_in_any_replica(self._transport, self._log, event.sequence - 1)
        else:
            found = await self._transport.after(self._log, ">", event.sequence - 1)
        return found is not None and found.sequence == event.sequence
