"""Reads and writes the events on the subject of one submitted turn.

Until a host has accepted a submitted request, that event is the only trace of its turn. The log keeps a finished event
for longer than the bucket keeps the result, so the agent appends an *expiry* before it removes the turn's journal. The
expiry frees the id, and keeps a new consumer from running the old request again.

Any member can publish on such a subject, so readers ignore a request from another scope, and another sender's expiry.
"""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import NamedTuple

from google.protobuf.message import DecodeError

from .._support._storage_defaults import STORAGE_S
from ..agents._behavior_specs import is_cron_request
from ..errors import Conflict, PayloadTooLarge, SchemaMismatch, Unauthorized
from ..messaging._bus import Bus
from ..messaging._durable._durable_streams import DurableStreams
from ..messaging._encoding._idempotency import chosen_request_id
from ..messaging._encoding._inbound_message import Inbound
from ..messaging._encoding._serialization import LARGE_TYPE, Cause, Frame, full_name, serialize
from ..messaging._ports._sending_port import Port
from ..transports._interface import Headers, Stored, StoredMessage, StreamLimits, last_confirmed
from ._addresses import turn_digest, turn_topic
from ._codec import NOTICE_FORMAT, SUBMITTED_FORMAT, TurnAsked, TurnReceipt


class SubmittedEvent(NamedTuple):
    """A submitted request in the log.

    Attributes:
        turn: The id of the journal that the request gets, unless it joins another turn.
        asked: The event's message, or None if the event is large.
    """

    turn: str
    frame: Frame
    asked: TurnAsked | None
    stored_s: float


class SubjectState(NamedTuple):
    """The first request after the last expiry, and the sequence number of the subject's last event."""

    request: SubmittedEvent | None
    last: int


type Storing = Callable[[str, bytes, float], Awaitable[Stored]]
"""Stores a frame, given its subject, its bytes and a timeout."""


class _CustomWrite(NamedTuple):
    write: Storing

    async def store(self, bus: Bus, subject: str, body: bytes, timeout_s: float, headers: Headers | None) -> Stored:
        del headers
        return await bus.track_write(self.write(subject, body, timeout_s))


class SubmittedEvents:
    """A node's access to the submitted requests of its site. Get it with `Bus.shared`."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._streams = DurableStreams(bus.transport, bus.subjects, StreamLimits())

    async def read(self, port: Port, topic: str, owner: str, request_type: str = "") -> SubjectState:
        """Read the subject of a turn.

        Args:
            topic: The result of `turn_topic`.
            request_type: The method's request type, if it is known. Only its agent can submit to a `cron` method.
        """
        only_sender = topic.partition(".")[0] if is_cron_request(request_type) else None
        subject = self._bus.subjects.durable(full_name(TurnAsked), topic)
        stream, stored_subject = await self._place(port, subject)
        transport = self._bus.transport
        if (last := await last_confirmed(transport, stream, stored_subject)) is None:
            return SubjectState(None, 0)
        request: SubmittedEvent | None = None
        sequence = 0
        while sequence < last.sequence:
            stored = await transport.after(stream, stored_subject, sequence) or last
            sequence = stored.sequence
            if (event := self._open(subject, stored)) is None or only_sender not in (None, event.frame.source):
                continue
            if _is_expiry(event, topic):
                request = None
            elif request is None and self._is_request_of(event, subject, owner):
                request = event
        return SubjectState(request, sequence)

    async def has_expired(self, topic: str, sequence: int) -> bool:
        """Return whether an expiry follows the event with this position in the log."""
        subject = self._bus.subjects.durable(full_name(TurnAsked), topic)
        while (stored := await self._bus.transport.after(self._streams.log, subject, sequence)) is not None:
            if (event := self._open(subject, stored)) is not None and _is_expiry(event, topic):
                return True
            sequence = stored.sequence
        return False

    async def expire(self, port: Port, receipt: TurnReceipt, is_unchanged: Callable[[], Awaitable[bool]]) -> None:
        """Append the expiry of a turn whose journal is about to be removed. Raises `Conflict`.

        Args:
            is_unchanged: Checks that the receipt still exists. Otherwise, the id may belong to a new request.
        """
        topic = turn_topic(port.source, receipt.behavior, turn_digest(receipt.request_id, receipt.owner))
        state = await self.read(port, topic, receipt.owner)
        if state.request is None:
            return
        if not await is_unchanged():
            raise Conflict(receipt.place)

        async def write(subject: str, body: bytes, timeout_s: float) -> Stored:
            return await self.append(subject, body, state.last, timeout_s)

        await self.publish(port, TurnAsked(format=NOTICE_FORMAT, expires=True), topic, (0, ""), STORAGE_S, write)

    async def publish(
        self,
        port: Port,
        asked: TurnAsked,
        topic: str,
        cause: tuple[int, Cause | str],
        timeout_s: float,
        write: Storing,
    ) -> None:
        """Encode an event as `publish` does, and let `write` store its frame. `cause` includes the hops."""
        hops, caused = cause
        subject, custom = self._bus.subjects.durable(full_name(TurnAsked), topic), _CustomWrite(write)
        try:
            lane = port.lane_for(subject, asked, hops)
            await port.store_payload(lane, serialize(asked, True), caused, timeout_s, chosen=custom)
        except PayloadTooLarge:
            await port.store_large(subject, asked, hops, caused, timeout_s, chosen=custom)

    async def append(self, subject: str, body: bytes, last: int, timeout_s: float) -> Stored:
        """Store a frame. Raises `Conflict` unless the subject's last event has the sequence number `last`."""
        message_id = secrets.token_hex(16)
        return await self._bus.transport.store(
            subject, body, message_id=message_id, headers={}, expected=last, timeout_s=timeout_s
        )

    async def _place(self, port: Port, subject: str) -> tuple[str, str]:
        if not self._streams.ready:
            await port._ensure_streams()  # pyright: ignore[reportPrivateUsage] # This applies the node's limits.
            await self._streams.ensure()
        return self._streams.stored_at(subject)

    def _open(self, subject: str, stored: StoredMessage) -> SubmittedEvent | None:
        with suppress(SchemaMismatch, Unauthorized, PayloadTooLarge, DecodeError):
            frame, _ = self._bus.reading.open(subject, stored.body, "", "", True, stored.time_s)
            if frame.source and len(frame.payloads) == 1:
                asked = None if frame.type == LARGE_TYPE else TurnAsked.FromString(frame.payloads[0])
                return SubmittedEvent(str(frame.message_id(0)), frame, asked, stored.time_s)
        return None

    def _is_request_of(self, event: SubmittedEvent, subject: str, owner: str) -> bool:
        if (asked := event.asked) is not None:
            chosen = asked.submission.id if asked.format == SUBMITTED_FORMAT else ""
            if not chosen or not subject.endswith(turn_digest(chosen_request_id(chosen), owner)):
                return False
        return self._bus.users.scope(Inbound(event.frame, subject, "", 0.0), 0).owner == owner


def _is_expiry(event: SubmittedEvent, topic: str) -> bool:
    return event.asked is not None and event.asked.expires and event.frame.source == topic.partition(".")[0]
