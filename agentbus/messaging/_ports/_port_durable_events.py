"""The part of a port that publishes durable events, which the realm's log stream stores."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from threading import get_ident
from typing import Protocol

from google.protobuf.message import Message

from ..._support._storage_defaults import is_default
from ..._support._subjects import check_topic
from ...declared._codec import declaration_of
from ...errors import PayloadTooLarge, SchemaMismatch, StorageFailed, StorageFull, Unauthorized
from ...transports._interface import (
    TOGETHER_S,
    BatchingTransport,
    Headers,
    StoreBatcher,
    Stored,
    StoredMessage,
    UnsequencedMessage,
)
from .._bus import Bus
from .._encoding._frames import SingleFrames
from .._encoding._inbound_message import Inbound
from .._encoding._serialization import (
    LARGE_TYPE,
    PLAIN,
    Cause,
    ReturnedEvent,
    full_name,
    serialize,
)
from .._pipeline._batching import MessageBatch
from ._batch_signing import BatchSigner
from ._chosen_event_ids import content_of
from ._durability_mismatch import DurabilityCheck
from ._port_base import LaneKey, PortBase, warn_of_default_package, with_room
from ._publish_queue import PublishQueue
from ._room_gate import RoomGate


class ConditionalEvent(Protocol):
    """An event that decides by itself whether and how its frame is stored, such as a `ChosenEvent`."""

    async def store(self, bus: Bus, subject: str, body: bytes, timeout_s: float, headers: Headers | None) -> Stored: ...


class DurableEventPort(PortBase):
    """Publishes durable events.

    Attributes:
        writers: The writers for recently published events, by type and topic.
    """

    __slots__ = ()

    writers: dict[tuple[type[Message], str], DurableEventWriter]
    _durables: dict[LaneKey, MessageBatch]
    _ensure_streams: Callable[[], Awaitable[None]]

    def durable_lane(self, message: Message, topic: str, hops: int) -> MessageBatch:
        """Return the cached batch that `store_in` needs for this type and topic. Raises `SubjectError`."""
        try:
            lane = self._durables.get((message.__class__, topic, hops))
        except TypeError:  # an unhashable topic, such as a list, is allowed if it is empty
            return self.durable_lane(message, check_topic(topic) or "", hops)
        if lane is None:
            name = full_name(message)
            lane = self.lane_for(self.bus.subjects.durable(name, topic), message, hops)
            self._durables = with_room(self._durables)
            self._durables[message.__class__, topic, hops] = lane
            self.bus.shared(DurabilityCheck).durable(name, topic)
        return lane

    def keep_writer(self, message: Message, topic: str) -> None:
        """Cache a writer for this type and topic. One such event must have been stored, so that its stream is known."""
        lane, transport, together = self.durable_lane(message, topic, 0), self.bus.transport, None
        if self.bus.guard is None and isinstance(transport, BatchingTransport):
            together = transport.together(lane.subject)
        self.writers = with_room(self.writers)
        writer = DurableEventWriter(self.bus, lane, type(message), together, self.bus.shared(BatchSigner))
        self.writers[type(message), topic or ""] = writer

    async def store(self, subject: str, message: Message, hops: int, cause: Cause | str, timeout_s: float) -> Stored:
        """Publish a durable event to a subject; see `store_in`."""
        return await self.store_in(self.lane_for(subject, message, hops), message, cause, timeout_s)

    async def store_in(self, lane: MessageBatch, message: Message, cause: Cause | str, timeout_s: float) -> Stored:
        """Like `store_payload`, for a message."""
        return await self.store_payload(lane, serialize(message), cause, timeout_s)

    async def store_payload(
        self,
        lane: MessageBatch,
        payload: bytes,
        cause: Cause | str,
        timeout_s: float,
        stable_id: bytes = b"",
        chosen: ConditionalEvent | None = None,
        headers: Headers | None = None,
    ) -> Stored:
        """Publish a durable event in a frame of its own, and return when the stream has stored it.

        `lane` provides the subject, the type and the sender. `stable_id` comes from `_idempotency`. Only an event
        with such an id may have `headers`.

        Raises:
            StorageFull, StorageFailed, NotConnected, PayloadTooLarge, HopLimitExceeded.
        """
        self._check(lane, payload, cause, live=False)
        queue, size = self.bus.shared(PublishQueue), len(payload)
        # The queue can be full of events that wait for the room that this event's handler is about to make.
        if queue.admits() or (_reserve_level(lane.hops, cause) and self.bus.shared(RoomGate).is_blocking):
            ticket, left_s = queue.enter(size), timeout_s
        else:  # The header of a record promises that the write ends in time.
            ticket, left_s = await queue.wait(size, timeout_s, is_default=is_default(timeout_s) and headers is None)
        stored = None
        try:
            if not queue.has_streams:
                left_s = await self._make_streams(queue, left_s, timeout_s)
            stored = await self._store_admitted(lane, payload, cause, left_s, stable_id, chosen, headers)
            return stored
        finally:
            queue.leave(ticket, is_stored=stored is not None)

    async def _store_admitted(
        self,
        lane: MessageBatch,
        payload: bytes,
        cause: Cause | str,
        timeout_s: float,
        stable_id: bytes,
        chosen: ConditionalEvent | None,
        headers: Headers | None,
    ) -> Stored:
        hops = _reserve_level(lane.hops, cause)
        if not (gate := self.bus.shared(RoomGate)).admits(len(payload), hops):
            timeout_s = await gate.wait(len(payload), hops, timeout_s)
        try:
            return await self._write(lane, payload, cause, stable_id, chosen, headers, timeout_s)
        except StorageFull:
            write = partial(self._write, lane, payload, cause, stable_id, chosen, headers)
            return await gate.repeat(write, len(payload), hops, timeout_s)

    async def _write(
        self,
        lane: MessageBatch,
        payload: bytes,
        cause: Cause | str,
        stable_id: bytes,
        chosen: ConditionalEvent | None,
        headers: Headers | None,
        timeout_s: float,
    ) -> Stored:
        bus, subject = self.bus, lane.subject
        bus.release_events()
        number, stable = bus.take_numbers(1), stable_id.hex()
        any_sender = isinstance(cause, Cause) and cause.is_redelivery and cause.has_shared_id
        if bus.guard is not None and (signer := bus.shared(BatchSigner)).enabled:
            frame = bus.encode_event(lane, payload, cause, number, stable_id)
            await bus.gate.wait(self.source, timeout_s)
            alone = bool(stable) or chosen is not None or timeout_s <= TOGETHER_S
            known = await signer.add(frame, subject, self.source, number, hurried=alone)
            if isinstance(known, Stored):
                return known
            if chosen is not None:
                return await chosen.store(bus, subject, known.body, timeout_s, headers)
            return await _store_again(bus, known, timeout_s, stable, headers, any_sender=any_sender)
        body = bus.seal_event(lane, payload, cause, number, stable_id)
        await bus.gate.wait(self.source, timeout_s)
        if chosen is not None:
            return await chosen.store(bus, subject, body, timeout_s, headers)
        message_id = stable or f"{self.source}:{bus.epoch}:{number}"
        return await _store(
            bus, subject, body, message_id, timeout_s, headers, stable=bool(stable), any_sender=any_sender
        )

    async def _make_streams(self, queue: PublishQueue, left_s: float, timeout_s: float) -> float:
        """Create the realm's streams within the `left_s` seconds that remain of `timeout_s`. Return the rest."""
        until_s = self.bus.loop.time() + left_s
        try:
            async with asyncio.timeout(left_s):
                await self._ensure_streams()
        except TimeoutError:
            raise queue.streams_error(timeout_s) from None
        queue.streams_found()
        return max(0.0, until_s - self.bus.loop.time())

    async def store_large(
        self,
        subject: str,
        message: Message,
        hops: int,
        cause: Cause | str,
        timeout_s: float,
        stable_id: bytes = b"",
        chosen: ConditionalEvent | None = None,
    ) -> Stored:
        """Like `store`, for an event above the broker's limit. Return when the streams have stored all of it.

        Raises:
            PayloadTooLarge: The event exceeds the limit for large messages too.
            StorageFull: The log has no room for the event, or the content stream has none for the payload.
        """
        if self.bus.departures is None:
            return await self.store(subject, message, hops, cause, timeout_s)  # raises PayloadTooLarge
        await self._ensure_streams()
        warn_of_default_package(self.bus.transport, full_name(message))
        payload = serialize(message, bool(stable_id))
        large = await self.bus.departures.keep(full_name(message), payload, timeout_s, hops=_reserve_level(hops, cause))
        large.declaration = declaration_of(type(message))
        lane = self.lane(subject, LARGE_TYPE, hops)
        return await self.store_payload(lane, serialize(large), cause, timeout_s, stable_id, chosen)


def _reserve_level(hops: int, cause: Cause | str) -> int:
    """Return the hops that count at the `RoomGate`. The event of a new request is no different from a direct one."""
    return hops if isinstance(cause, Cause) and cause.from_stored_work else 0


async def _store(
    bus: Bus,
    subject: str,
    body: bytes,
    message_id: str,
    timeout_s: float,
    own_headers: Headers | None,
    *,
    stable: bool,
    any_sender: bool,
) -> Stored:
    """Store one event. Only a `stable` id is reported as a duplicate, because other ids repeat only in retries.

    Args:
        any_sender: Whether an agent with another name may have published this event in an earlier attempt.
    """
    transport, signed = bus.transport, bus.guard is not None
    # Headers force a separate acknowledgement. Only that shows whether the stream already has the id.
    headers: Headers | None = (own_headers or {}) if signed or stable else None
    while True:
        started_s = bus.loop.time()
        write = transport.store(subject, body, message_id=message_id, headers=headers, timeout_s=timeout_s)
        try:
            stored = await bus.track_write(write)
            break
        except StorageFailed:  # The attempt had no chance if a burst has blocked the event loop meanwhile.
            if own_headers is not None or bus.shared(PublishQueue).unblocked_s <= started_s:
                raise
    if not stored.duplicate:
        return stored
    if signed:
        # Ids are predictable, so another member may have stored a message under this id to suppress the event.
        kept = await transport.after(stored.stream, ">", stored.sequence - 1, timeout_s=timeout_s)
        if kept is None or kept.sequence != stored.sequence or not _is_same_event(bus, kept, subject, body, any_sender):
            new_id = secrets.token_hex(16)
            stored = await transport.store(subject, body, message_id=new_id, headers=headers, timeout_s=timeout_s)
            return replace(stored, duplicate=False)
    return replace(stored, duplicate=stable)


def _is_same_event(bus: Bus, kept: StoredMessage, subject: str, body: bytes, any_sender: bool) -> bool:
    """Return whether a stored message is signed for the same sender, id, type, topic and content as `body`.

    With `any_sender`, the events of two senders are the same if they have the same verified user.

    Any operator may have returned a dead letter. The signed id identifies the letter, so the content is not compared.
    The content differs between retries if it holds a decision, or the position of a large letter's second half.
    """
    if kept.subject.split(".")[2:] != subject.split(".")[2:]:  # The outbox of a site may rename the second token.
        return False
    if kept.body == body:
        return True
    try:
        (first, signer), (own, _) = (bus.reading.open(subject, each, "", "", True) for each in (kept.body, body))
        if own.stable_id and first.type == own.type == ReturnedEvent.DESCRIPTOR.full_name:
            return first.stable_id == own.stable_id and signer is not None and signer.role == "operator"
        if (first.type, content_of(first)) != (own.type, content_of(own)):
            return False
    except SchemaMismatch, Unauthorized, PayloadTooLarge:
        return False
    if first.message_id(0) == own.message_id(0):
        return True
    owners = {bus.users.scope(Inbound(each, subject, "", 0.0), 0).owner for each in (first, own)}
    return any_sender and first.stable_id == own.stable_id and len(owners) == 1


async def _store_again(
    sender: Bus,
    event: UnsequencedMessage,
    timeout_s: float,
    stable_id: str = "",
    headers: Headers | None = None,
    *,
    any_sender: bool = False,
) -> Stored:
    """Store an event of a batch on its own. `timeout_s` counts from the first attempt."""
    started_s = event.sent_s if headers is not None else max(event.sent_s, sender.shared(PublishQueue).unblocked_s)
    left_s = max(0.0, started_s + timeout_s - sender.loop.time())
    message_id = stable_id or event.message_id
    return await _store(
        sender, event.subject, event.body, message_id, left_s, headers, stable=bool(stable_id), any_sender=any_sender
    )


class DurableEventWriter:
    """Stores bursts of durable events that share a type, a topic and a sender, and have no cause.

    `store_in` spends more than half of its time on work that is the same for all such events. A writer does that work
    once.

    Args:
        sender: The node's frame sender.
        lane: Provides the subject, the type name and the sender.
        kind: The events' class.
        together: Stores unsigned events in batches; None if each must be stored separately.
        signer: Stores signed events in batches, while it is enabled.
    """

    __slots__ = (
        "_admits",
        "_encode",
        "_frames",
        "_head",
        "_identity",
        "_lane",
        "_sender",
        "_signer",
        "_together",
        "queue",
    )

    def __init__(
        self,
        sender: Bus,
        lane: MessageBatch,
        kind: type[Message],
        together: StoreBatcher | None,
        signer: BatchSigner,
    ) -> None:
        self._sender = sender
        self._lane = lane
        self._encode = kind.SerializeToString
        self._together = together
        self._signer = signer
        self.queue = sender.shared(PublishQueue)
        self._admits = sender.shared(RoomGate).admits
        self._frames = SingleFrames(lane.type_name, lane.source, sender.epoch, lane.declaration)
        self._head = (lane.type_name, lane.source, sender.epoch, 0)
        self._identity = f"{lane.source}:{sender.epoch}:"

    def add(self, message: Message) -> tuple[asyncio.Future[Stored | UnsequencedMessage], int] | None:
        """Store an event with the others of this loop iteration. Return None if it must be stored separately.

        Otherwise, return the future result, and the ticket with which the event must later leave `queue`.
        """
        sender, together, lane = self._sender, self._together, self._lane
        if (
            not (self._signer.enabled if together is None else together.crowded)
            or sender.observed
            or sender.gate.blocked
        ):
            return None
        if get_ident() != sender.thread or not sender.loop.is_running() or not self.queue.admits():
            return None
        payload = self._encode(message)
        if len(payload) > lane.limit or not self._admits(len(payload)):
            return None
        if sender.gathering:
            sender.release_events()
        number, now_us = sender.take_numbers(1), sender.clock_us()
        sender.causes.sent_event(lane.subject, (*self._head, number, now_us))
        body = self._frames.encode(payload, number, now_us)
        if together is None:
            place = self._signer.add(body.removeprefix(PLAIN), lane.subject, lane.source, number)
        elif (place := together.add(lane.subject, body, f"{self._identity}{number}")) is None:
            return None
        return place, self.queue.enter(len(payload))

    async def again(self, event: UnsequencedMessage, timeout_s: float) -> Stored:
        """Store an event again under the same id, because its position in the stream is unknown.

        `timeout_s` counts from the first attempt. Raises the same errors as `store_in`.
        """
        sender = self._sender
        try:
            return await _store_again(sender, event, timeout_s)
        except StorageFull:
            return await sender.shared(RoomGate).repeat(
                lambda left_s: _store_again(sender, event._replace(sent_s=sender.loop.time()), left_s),
                len(event.body),
                0,
                timeout_s,
            )
