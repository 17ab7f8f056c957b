"""The part of a port that publishes live events, which the broker does not store."""

from __future__ import annotations

from google.protobuf.message import EncodeError, Message

from ._batching import MessageBatch
from ._port_base import LaneKey, PortBase, with_room
from ._serialization import (
    Cause,
    full_name,
    serialize,
)


class EventPort(PortBase):
    """Publishes live events.

    Attributes:
        events: The batches of recently published events.
    """

    __slots__ = ()

    events: dict[LaneKey, MessageBatch]

    def post(self, message: Message, topic: str, hops: int, cause: Cause | str) -> bool:
        """Publishes an event. Returns whether the connection is congested: then await `writable`.

        Raises:
            NotConnected, PayloadTooLarge, HopLimitExceeded, SubjectError; Unauthorized: its node's identity does not
                cover it.
        """
        kind = type(message)
        key = (kind, topic, hops) if hops else (kind, topic) if topic else kind
        lane = self.events.get(key) or self._event_lane(key, message, topic, hops)
        try:
            encode = lane.encode
            payload = encode(message)
        except (EncodeError, TypeError):
            payload = serialize(message)  # which says what is wrong
        return not lane.add(payload, cause) and self._begin(lane, payload, cause)

    def _event_lane(self, key: LaneKey, message: Message, topic: str, hops: int) -> MessageBatch:
        name = full_name(message)
        serialize(message)  # says so if it is no message
        lane = self.lane(self.bus.subjects.event(name, topic), name, hops)
        lane.encode = type(message).SerializeToString
        self.events = with_room(self.events)
        self.events[key] = lane
        return lane

    async def put_large(self, subject: str, message: Message, hops: int, cause: Cause | str) -> bool:
        """Sends a message that is larger than the broker takes, and wants no answer; otherwise like `put`.

        Raises:
            PayloadTooLarge: it is more than a message may have. ContentFailed: it can't be kept for its receivers.
            And what `put` raises.
        """
        name, payload = full_name(message), serialize(message)
        if self.bus.departures is None:
            self._check(self._new_lane(subject, name, hops), payload, cause)  # which raises
            return self.put(subject, message, hops, cause)
        large = await self.bus.departures.pack(name, payload, subject)
        self.put_alone(subject, large, hops, cause)
        return self.bus.transport.congested
