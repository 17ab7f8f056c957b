"""The part of a port that all kinds of messages share: its batches, the checks before sending, and one-way messages.

See `_sending_port` for the other parts.
"""

from __future__ import annotations

from collections.abc import Callable
from types import MappingProxyType
from typing import Any

from google.protobuf.message import Message

from ...declared._codec import declaration_of
from ...declared._message_base_class import unreported
from ...errors import (
    HopLimitExceeded,
    NotConnected,
    PayloadTooLarge,
)
from ...observability._loggers import get_logger
from ...transports._extensions import extensions_of
from ...transports._interface import Transport
from .._bus import Bus
from .._encoding._causes._model import AnyCause
from .._encoding._frames import Head
from .._encoding._serialization import (
    Cause,
    Pace,
    RequestOptions,
    cause_bytes,
    full_name,
    serialize,
)
from .._pipeline._batching import MessageBatch
from .._requests._deadline_queue import DeadlineQueue

MAX_LANES = 1024
"""The size of each of a port's caches. A full cache is cleared."""
EMPTY_CACHE: Any = MappingProxyType[Any, Any]({})
"""Shared by all ports in place of their unused caches, which saves memory on nodes with many agents."""
LaneKey = type[Message] | tuple[type[Message], str] | tuple[type[Message], str, int]
"""An event's type, together with its topic and its hops if it has them."""


def with_room[K, V](lanes: dict[K, V]) -> dict[K, V]:
    """Return a writable cache that has room for one more entry. A full cache is cleared."""
    if lanes is EMPTY_CACHE:
        return {}
    if len(lanes) >= MAX_LANES:
        lanes.clear()
    return lanes


class PortBase:
    """A named sender on the bus, with a cache of its batches."""

    __slots__ = ()  # `Port` has the slots of all its parts

    bus: Bus
    source: str
    _lanes: dict[tuple[str, str, bytes, int], MessageBatch]

    @property
    def deadlines(self) -> DeadlineQueue:
        """The node's deadline queue."""
        return self.bus.deadlines

    def new_head(self, type_name: str, hops: int) -> Head:
        """Return the frame header of a new message from this port. It takes one sequence number."""
        bus = self.bus
        return type_name, self.source, bus.epoch, hops, bus.take_numbers(1), bus.clock_us()

    def put(self, subject: str, message: Message, hops: int, cause: Cause | str) -> bool:
        """Like `post`, for a one-way message to any subject of the realm."""
        lane, payload = self.lane_for(subject, message, hops), serialize(message)
        return not lane.add(payload, cause) and self._begin(lane, payload, cause)

    def put_alone(
        self, subject: str, message: Message, hops: int, cause: AnyCause, nobody: Callable[[], None] | None = None
    ) -> None:
        """Like `put`, but in a frame of its own, so that a queue group can distribute messages one by one.

        `nobody` is called if the broker reports no subscriber.
        """
        lane = self._new_lane(subject, full_name(message), hops, declaration=declaration_of(type(message)))
        payload = serialize(message)
        self._check(lane, payload, cause)
        lane.put(payload, cause)
        self.bus.yield_to(lane)
        self.bus.emit(lane, nobody)

    def notify(self, subject: str, message: Message, nobody: Callable[[], None]) -> None:
        """Send a one-way message in a frame of its own. Call `nobody` if the broker reports no subscriber."""
        self.put_alone(subject, message, 0, "", nobody)

    def probe(self, node: str, epoch: int, nobody: Callable[[], None]) -> None:
        """Call `nobody` if the broker reports that a run of a node has no subscription. Raises `NotConnected`."""
        self.notify(self.bus.inbox_of(node, epoch), Pace(), nobody)

    def _begin(self, lane: MessageBatch, payload: bytes, cause: AnyCause) -> bool:
        """Put the first message into a batch.

        Only the first message checks the connection, because its state cannot change within a loop iteration.
        """
        bus = self.bus
        self._check(lane, payload, cause)
        if lane.payloads:
            bus.emit(lane)
        lane.put(payload, cause)
        lane.thread = bus.thread
        bus.gathered(lane)
        return bus.transport.congested

    def lane_for(self, subject: str, message: Message, hops: int) -> MessageBatch:
        """Return the cached batch for the messages of this message's class."""
        return self.lane(subject, full_name(message), hops, declaration=declaration_of(type(message)))

    def lane(
        self,
        key: str,
        type_name: str,
        hops: int,
        subject: str = "",
        *,
        asking: RequestOptions | None = None,
        node: str = "",
        declaration: bytes = b"",
    ) -> MessageBatch:
        """Return the cached batch for a subject. `key` keeps requests apart from other messages to that subject."""
        lane = self._lanes.get((key, type_name, declaration, hops))
        if lane is None:
            lane = self._new_lane(subject or key, type_name, hops, asking, node, declaration)
            self._lanes = with_room(self._lanes)
            self._lanes[key, type_name, declaration, hops] = lane
        return lane

    def _new_lane(
        self,
        subject: str,
        type_name: str,
        hops: int,
        asking: RequestOptions | None = None,
        node: str = "",
        declaration: bytes = b"",
    ) -> MessageBatch:
        warn_of_default_package(self.bus.transport, type_name)
        guard = self.bus.guard
        sealing = guard.overhead if guard else 0
        max_payload = self.bus.transport.max_payload
        return MessageBatch(
            subject,
            type_name,
            self.source,
            hops,
            max_payload,
            sealing,
            asking=asking,
            node=node,
            declaration=declaration,
        )

    def _check(self, lane: MessageBatch, payload: bytes, cause: AnyCause = "", *, live: bool = True) -> None:
        transport = self.bus.transport
        if live and not transport.connected:
            if self.bus.closed:
                raise NotConnected(f"the node of {self.source!r} was stopped. Create and start a new one.")
            if (refusal := extensions_of(transport).refusal) is not None:
                raise refusal
            raise NotConnected(f"not connected to {transport.url}. Try again when the node has reconnected.")
        if self.bus.guard is not None:
            self.bus.guard.vouch(self.source)
        if lane.hops > self.bus.max_hops:
            raise HopLimitExceeded(
                f"{lane.type_name}: {lane.hops} messages caused one another, and the limit is {self.bus.max_hops}. "
                "Look for agents that answer each other in a loop, or raise max_hops."
            )
        if len(payload) + lane.overhead + (cause_bytes(cause) if cause else 0) > transport.max_payload:
            raise PayloadTooLarge(
                f"{lane.type_name} of {len(payload)} bytes exceeds the broker's limit ({transport.max_payload}, "
                f"of which {lane.overhead} are for the frame). Send it in parts, or raise the broker's max_payload."
            )


def warn_of_default_package(transport: Transport, type_name: str) -> None:
    """Warn once per process when a type that is named after its file is used over NATS.

    The full name of a type is part of its subjects and of its stored events. Without ``package=``, moving the class
    changes that name. The default must stay because stored data depends on it, so the node warns instead.
    """
    if type_name not in unreported or transport.url.startswith("memory:"):
        return
    unreported.discard(type_name)
    package, _, name = type_name.rpartition(".")
    get_logger("agentbus").warning(
        f"The message type {type_name} is named after its file. Moving the class would change its name, "
        "and another service with the same file name would share the type. "
        f'Write `class {name}(Message, package="{package}")` to keep the present name.'
    )
