"""Stores a durable event with ``publish(id=...)``, so that one caller's id never suppresses another caller's event.

The broker compares only ids. Programs rely on that to remove equal events of different users, so every caller first
tries the same *shared* id. If the broker reports a duplicate, we read the stored event. Unless our event repeats that
event, we store our event under a *content* id, which removes the equal events that follow.

Without identities, an event is a repetition if its content or its caller is the same. With identities, its content and
its sender must be the same, because any member can store anything under a predictable id.

A message has only one id at the broker. Without identities, an event under a content id is therefore followed by a
marker under a *caller* id. The marker removes that caller's repetitions with other content, such as a later timestamp.
It is written last, so that a crash between the two writes cannot lose the event.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from ..._support._storage_defaults import IMPOSSIBLE_SEQUENCE
from ...errors import AgentBusError, Conflict, PayloadTooLarge, SchemaMismatch, StorageFailed, Unauthorized
from ...transports._extensions import extensions_of
from ...transports._interface import Headers, Stored, StoredMessage
from .._bus import Bus
from .._encoding._caller_scope import CallerScope
from .._encoding._idempotency import chosen_id, derived_id, scoped_event_id
from .._encoding._inbound_message import Inbound
from .._encoding._serialization import LARGE_TYPE, Frame
from .._pipeline._batching import MessageBatch
from .._pipeline._large_message_receiver import read_large

FIRST_READ_S = 1.0
"""Seconds after which an unanswered read is checked for a missing permission."""
MARKER_S = 1.0
"""Seconds to wait for a marker's acknowledgement, which never arrives if the marker's subject is not permitted."""


class ChosenEvent(NamedTuple):
    """An event with a chosen id. `shared_id` is the result of `chosen_id`.

    `on_changed` receives what happens to the event if the same caller has used its id for another event.
    """

    shared_id: bytes
    payload: bytes
    sender: str
    scope: CallerScope
    on_changed: Callable[[str], None]

    @classmethod
    def of(
        cls, name: object, lane: MessageBatch, payload: bytes, scope: CallerScope, on_changed: Callable[[str], None]
    ) -> ChosenEvent:
        """Describe the event of ``publish(id=name)``. Raises `ConfigurationError`."""
        return cls(chosen_id(name, lane.subject), payload, lane.source, scope, on_changed)

    @property
    def stable_id(self) -> bytes:
        """The id in the event's frame, which does not depend on the broker's id."""
        return scoped_event_id(self.shared_id, self.payload, self.scope)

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
        has_owner = bool(self.event.scope.owner)
        # The broker forgets the shared id earlier than the other ids, so a repetition could find the shared id free.
        if has_owner and (known := await self._find_by_content() or await self._find_by_caller()):
            return known
        stored = await self._store(self.event.shared_id, self.body)
        if not stored.duplicate or await self._is_repetition(stored, by_content=False):
            return stored
        if not has_owner and (known := await self._find_by_caller()):
            return known
        stored = await self._store(self._content_id(), self.body)
        if not stored.duplicate:
            await self._mark_caller(stored)
        elif not await self._is_repetition(stored, by_content=True):
            return replace(await self._store(secrets.token_bytes(16), self.body), duplicate=False)
        return stored

    def _content_id(self) -> bytes:
        return derived_id(self.event.shared_id, self.event.payload, "" if self.bus.guard is None else self.event.sender)

    def _caller_id(self) -> bytes:
        return derived_id(self.event.shared_id, b"", f"caller {self.event.scope.owner}")

    async def _find(self, broker_id: bytes) -> Stored | None:
        """A write with an impossible condition stores nothing, but still reports a known id."""
        with suppress(Conflict, Unauthorized):
            return await self._store(broker_id, b"", expected=IMPOSSIBLE_SEQUENCE)
        return None

    async def _find_by_content(self) -> Stored | None:
        known = await self._find(self._content_id())
        return known if known and await self._is_repetition(known, by_content=True) else None

    async def _find_by_caller(self) -> Stored | None:
        if self.bus.guard is not None or (known := await self._find(self._caller_id())) is None:
            return None
        with suppress(Unauthorized, ValueError):
            if (marker := await self._fetch(known)) is not None and marker.sequence == known.sequence:
                return replace(known, sequence=int(marker.body))
        return known

    async def _mark_caller(self, event: Stored) -> None:
        if self.bus.guard is not None:
            return
        with suppress(AgentBusError):  # The event is stored, so its `publish` must not fail.
            await self.bus.transport.store(
                f"{self.bus.subjects.realm}.log.chosen-id",
                b"%d" % event.sequence,
                message_id=self._caller_id().hex(),
                headers={},
                timeout_s=min(MARKER_S, self._left_s()),
            )

    def _left_s(self) -> float:
        return max(0.0, self.deadline_s - self.bus.loop.time())

    async def _store(self, broker_id: bytes, body: bytes, expected: int | None = None) -> Stored:
        # Headers force a separate acknowledgement. Only that shows whether the stream already has the id.
        return await self.bus.transport.store(
            self.subject,
            body,
            message_id=broker_id.hex(),
            headers=self.headers,
            expected=expected,
            timeout_s=self._left_s(),
        )

    async def _is_repetition(self, duplicate: Stored, *, by_content: bool) -> bool:
        """Return whether our event repeats the stored event that has the same id at the broker."""
        signed = self.bus.guard is not None
        if by_content and not signed:
            return True
        first = await self._read(duplicate)
        if first is None:  # If another caller may be involved, a duplicate is better than a lost event.
            return not signed and not self.event.scope.owner
        own = self._open(self.body)
        is_equal = (first.type, content_of(first)) == (own.type, content_of(own))
        is_repetition = is_equal
        if signed:
            ids = (self.event.shared_id, derived_id(self.event.shared_id, self.event.payload))
            is_repetition = is_equal and first.source == own.source and first.stable_id in ids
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
