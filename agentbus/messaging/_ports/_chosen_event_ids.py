"""Stores a durable event with ``publish(id=...)``, so that its id never suppresses somebody else's event.

The broker compares only ids, and each user or client of a gateway has its own ids. If the broker reports a duplicate,
we read the stored event. Unless our event repeats that event, we store our event under a *content* id, which removes
the equal events that follow. That is necessary in two cases:

* With identities, any member can store anything under a predictable id. The content and the sender of a repetition must
  therefore be the same. An agent that has recorded an earlier attempt at the same work counts as the same sender.
* Work from before the migration to format 8 keeps its ids, which all callers share. Without identities, an event with
  such an id is a repetition if its content or its caller is the same.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from ...errors import PayloadTooLarge, SchemaMismatch, StorageFailed, Unauthorized
from ...transports._extensions import extensions_of
from ...transports._interface import Headers, Stored, StoredMessage
from .._bus import Bus
from .._encoding._caller_scope import CallerScope
from .._encoding._idempotency import derived_id, scoped_event_id
from .._encoding._inbound_message import Inbound
from .._encoding._serialization import LARGE_TYPE, Frame
from .._pipeline._large_message_receiver import read_large
from .._requests._sent_call import SENT_CALL

FIRST_READ_S = 1.0
"""Seconds after which an unanswered read is checked for a missing permission."""


class ChosenEvent(NamedTuple):
    """An event with a chosen id. `id` is the result of `chosen_id`.

    `on_changed` receives what happens to the event if the same caller has used its id for another event.
    """

    id: bytes
    payload: bytes
    sender: str
    scope: CallerScope
    on_changed: Callable[[str], None]
    is_old_work: bool

    @property
    def stable_id(self) -> bytes:
        """The id in the event's frame, which does not depend on the broker's id."""
        return scoped_event_id(self.id, self.payload, self.scope)

    async def store(self, bus: Bus, subject: str, body: bytes, timeout_s: float, headers: Headers | None) -> Stored:
        """Store the event's frame `body` unless the event is a repetition."""
        return await bus.track_write(_Write(self, bus, subject, body, bus.loop.time() + timeout_s, headers or {}).run())


def content_of(frame: Frame) -> Sequence[object]:
    """Return what equal events have in common. Each attempt stores a large payload elsewhere, so its hash counts."""
    return [read_large(each).root for each in frame.payloads] if frame.type == LARGE_TYPE else frame.payloads


class _Write(NamedTuple):
    event: ChosenEvent
    bus: Bus
    subject: str
    body: bytes
    deadline_s: float
    headers: Headers

    async def run(self) -> Stored:
        stored = await self._store(self.event.id)
        if not stored.duplicate or await self._is_repetition(stored, by_content=False):
            return stored
        stored = await self._store(self._content_id())
        if not stored.duplicate or await self._is_repetition(stored, by_content=True):
            return stored
        return replace(await self._store(secrets.token_bytes(16)), duplicate=False)

    def _content_id(self) -> bytes:
        return derived_id(self.event.id, self.event.payload, "" if self.bus.guard is None else self.event.sender)

    def _left_s(self) -> float:
        return max(0.0, self.deadline_s - self.bus.loop.time())

    async def _store(self, broker_id: bytes) -> Stored:
        # Headers force a separate acknowledgement. Only that shows whether the stream already has the id.
        return await self.bus.transport.store(
            self.subject, self.body, message_id=broker_id.hex(), headers=self.headers, timeout_s=self._left_s()
        )

    async def _is_repetition(self, duplicate: Stored, *, by_content: bool) -> bool:
        """Return whether our event repeats the stored event that has the same id at the broker."""
        signed = self.bus.guard is not None
        if by_content and not signed:
            return True
        first = await self._read(duplicate)
        if first is None:  # If another caller may be involved, a duplicate is better than a lost event.
            return not signed and not (self.event.is_old_work and self.event.scope.owner)
        own = self._open(self.body)
        is_equal = (first.type, content_of(first)) == (own.type, content_of(own))
        is_repetition = is_equal
        if signed:
            ids = (self.event.id, derived_id(self.event.id, self.event.payload))
            predecessors = () if (call := SENT_CALL.get()) is None else call.predecessors
            is_repetition = is_equal and first.source in (own.source, *predecessors) and first.stable_id in ids
        if is_repetition or not self._is_same_caller(first):
            return is_repetition
        self.event.on_changed("stored as a new event" if signed else "skipped")
        return not signed

    def _is_same_caller(self, first: Frame) -> bool:
        return self.event.scope.owns(self.bus.users.scope(Inbound(first, self.subject, "", 0.0), 0).owner)

    async def _read(self, stored: Stored) -> Frame | None:
        """Return a stored event of our subject, or None if it is gone, invalid or unreadable for this node."""
        with suppress(SchemaMismatch, Unauthorized, PayloadTooLarge):
            found = await self._fetch(stored)
            if found is None or found.sequence != stored.sequence:
                return None
            if found.subject.split(".")[2:] == self.subject.split(".")[2:]:  # A site's outbox renames the second token.
                frame = self._open(found.body)
                content_of(frame)  # This raises if the reference to a large payload is invalid.
                return frame
        return None

    async def _fetch(self, stored: Stored) -> StoredMessage | None:
        """A publisher need not be permitted to read the log. Without an identity, a denied read gets no reply."""
        transport = self.bus.transport
        patience_s = FIRST_READ_S
        while not extensions_of(transport).was_denied(f"$JS.API.STREAM.MSG.GET.{stored.stream}"):
            timeout_s = min(patience_s, self._left_s() / 2)  # The other half remains for storing the event.
            try:
                return await transport.after(stored.stream, ">", stored.sequence - 1, timeout_s=timeout_s)
            except StorageFailed:
                if patience_s > max(FIRST_READ_S, self._left_s()):
                    raise
                patience_s *= 4
        return None

    def _open(self, body: bytes) -> Frame:
        return self.bus.reading.open(self.subject, body, "", "", True)[0]
