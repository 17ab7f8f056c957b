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
from ._port_base import LaneKey, PortBase, with_room


class EventPort(PortBase):
    """Publishes live events.

    Attributes:
        events: The batches of recently published events.
    """

    __slots__ = ()

    events: dict[LaneKey, MessageBatch]

    def post(self, message: Message, topic: str, hops: int, cause: AnyCause) -> bool:
        """Publish an event. Return whether the connection is congested; the caller should then await `writable`.

        Raises:
            Unauthorized: The node's identity does not allow the event.
            NotConnected, PayloadTooLarge, HopLimitExceeded, SubjectError.
        """
        kind = type(message)
        key = (kind, topic, hops) if hops else (kind, topic) if topic else kind
        lane = self.events.get(key)
        if lane is None:
            lane = self._event_lane(key, message, topic, hops)
            if (nobody := self.bus.shared(DurabilityCheck).live(lane.type_name, topic)) is not None:
                self.put_alone(lane.subject, message, hops, cause, nobody)
                return self.bus.transport.congested
        try:
            encode = lane.encode
            payload = encode(message)
        except EncodeError, TypeError:
            payload = serialize(message)  # raises a clearer error
        return not lane.add(payload, cause) and self._begin(lane, payload, cause)

    def _event_lane(self, key: LaneKey, message: Message, topic: str, hops: int) -> MessageBatch:
        name = full_name(message)
        serialize(message)  # raises if it is not a message
        lane = self.lane_for(self.bus.subjects.event(name, topic), message, hops)
        lane.events = True
        lane.encode = type(message).SerializeToString
        self.events = with_room(self.events)
        self.events[key] = lane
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
