"""Stores durable events that are published together, in few steps for each.

Of the time of `Port.store_in` for an event, more than half would go to what is the same for all of them.
"""

from __future__ import annotations

from asyncio import Future
from dataclasses import replace
from threading import get_ident
from typing import TYPE_CHECKING

from google.protobuf.message import Message

from ..transports._interface import Stored, Together, Unplaced
from ._frames import SingleFrames

if TYPE_CHECKING:
    from ._batching import MessageBatch
    from ._bus import Bus


class DurableEventWriter:
    """The unsigned events of one type, topic and sender that nothing has caused.

    Args:
        bus: the node's.
        lane: says whose they are.
        kind: their type.
        together: stores them; None: each is stored by itself.
    """

    __slots__ = ("_bus", "_encode", "_frames", "_head", "_identity", "_lane", "_together")

    def __init__(self, bus: Bus, lane: MessageBatch, kind: type[Message], together: Together | None) -> None:
        self._bus = bus
        self._lane = lane
        self._encode = kind.SerializeToString
        self._together = together
        self._frames = SingleFrames(lane.type_name, lane.source, bus.epoch)
        self._head = (lane.type_name, lane.source, bus.epoch, 0)
        self._identity = f"{lane.source}:{bus.epoch}:"

    def add(self, message: Message) -> Future[Stored | Unplaced] | None:
        """Stores an event with the others of this turn; None, and nothing done: store it by itself."""
        bus, together, lane = self._bus, self._together, self._lane
        if together is None or not together.crowded or bus.observed:
            return None
        if get_ident() != bus.thread or not bus.loop.is_running():
            return None
        payload = self._encode(message)
        if len(payload) > lane.limit:
            return None
        number, now_us = bus.take_numbers(1), bus.clock_us()
        bus.causes.sent_event(lane.subject, (*self._head, number, now_us))
        return together.add(lane.subject, self._frames.encode(payload, number, now_us), f"{self._identity}{number}")

    async def again(self, event: Unplaced, timeout_s: float) -> Stored:
        """Stores an event whose place is not known by itself, under its id. `timeout_s` counts from its first sending.
        Raises as `Port.store_in`."""
        bus = self._bus
        left_s = max(0.0, event.sent_s + timeout_s - bus.loop.time())
        stored = await bus.transport.store(event.subject, event.body, message_id=event.message_id, timeout_s=left_s)
        return replace(stored, duplicate=False) if event.stored else stored
