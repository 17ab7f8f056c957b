"""The part of a port that publishes live events, which the broker does not store."""

from __future__ import annotations

from google.protobuf.message import EncodeError, Message

from ...declared._codec import declaration_of
from .._encoding._causes._model import AnyCause
from .._encoding._serialization import (
    Cause,
    full_name,
    serialize,
)
from .._pipeline._batching import MessageBatch
from ._durability_mismatch import DurabilityCheck
from ._live_event_check import LiveEventCheck
from ._port_base import LaneKey, PortBase, with_room


class EventPort(PortBase):
    """Publishes live events.

    Attributes:
        events: The batches of recently published events.
    """

    __slots__ = ()

    events: dict[LaneKey, MessageBatch]

    def post(self, message: Message, topic: str, hops: int, cause: AnyCause, has_waited: bool = False) -> bool | None:
        """Publish an event. Return whether the caller must await `check_live_event` and the transport's `writable`.

        While the bus has `held_types`, publish nothing and return None, unless `has_waited` is set.

        Raises:
            Unauthorized: The node's identity does not allow the event.
            NotConnected, PayloadTooLarge, HopLimitExceeded, SubjectError.
        """
        if self.bus.held_types and not has_waited:
            return None
        kind = type(message)
        key = (kind, topic, hops) if hops else (kind, topic) if topic else kind
        lane = self.events.get(key)
        if is_new := lane is None:
            lane = self._event_lane(key, message, topic, hops)
        try:
            encode = lane.encode
            payload = encode(message)
        except EncodeError, TypeError:
            payload = serialize(message)  # raises a clearer error
        if lane.add(payload, cause):
            return is_new and self._needs_check(key, lane, topic)
        is_congested = self._begin(lane, payload, cause)
        return self._needs_check(key, lane, topic) or is_congested

    def _needs_check(self, key: LaneKey, lane: MessageBatch, topic: str) -> bool:
        is_needed = self.bus.shared(LiveEventCheck).is_needed(lane.type_name, topic)
        if is_needed:
            self.events.pop(key, None)  # The next event of this frame must be checked too.
        return is_needed

    async def check_live_event(self, message: Message, topic: str) -> None:
        """Raise `NoResponders` if the only subscribers of this type and topic are durable."""
        await self.bus.shared(LiveEventCheck).verify(full_name(message), topic or "")

    def _event_lane(self, key: LaneKey, message: Message, topic: str, hops: int) -> MessageBatch:
        name = full_name(message)
        serialize(message)  # raises if it is not a message
        lane = self.lane_for(self.bus.subjects.event(name, topic), message, hops)
        lane.events = True
        lane.encode = type(message).SerializeToString
        self.events = with_room(self.events)
        self.events[key] = lane
        self.bus.shared(DurabilityCheck).live(name)
        return lane

    async def put_large(self, subject: str, message: Message, hops: int, cause: Cause | str) -> bool:
        """Like `put`, for a message above the broker's limit.

        Raises:
            PayloadTooLarge: The message exceeds the limit for large messages too.
            ContentFailed: The payload cannot be stored for its receivers.
        """
        name, payload = full_name(message), serialize(message)
        if self.bus.departures is None:
            self._check(self.lane_for(subject, message, hops), payload, cause)  # raises PayloadTooLarge
            return self.put(subject, message, hops, cause)
        large = await self.bus.departures.pack(name, payload, subject, declaration_of(type(message)))
        self.put_alone(subject, large, hops, cause)
        return self.bus.transport.congested
