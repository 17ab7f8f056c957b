"""The part of a port that all kinds of messages share: its batches, the checks before sending, and one-way messages.

See `_port` for the other parts.
"""

from __future__ import annotations

from collections.abc import Callable
from types import MappingProxyType
from typing import Any, Protocol, TypeVar, runtime_checkable

from google.protobuf.message import Message

from ..declared._default_package import unreported
from ..errors import (
    AgentBusError,
    HopLimitExceeded,
    NotConnected,
    PayloadTooLarge,
)
from ..observability._loggers import get_logger
from ..transports._interface import Transport
from ._batching import MessageBatch
from ._bus import Bus
from ._deadline_queue import DeadlineQueue
from ._frames import Head
from ._serialization import (
    Cause,
    RequestOptions,
    cause_bytes,
    full_name,
    serialize,
)

K = TypeVar("K")
V = TypeVar("V")

MAX_LANES = 1024
"""Lanes a port keeps; more subjects than that are forgotten and made again."""
EMPTY_CACHE: Any = MappingProxyType[Any, Any]({})
"""The lanes of all ports that have sent nothing."""
LaneKey = type[Message] | tuple[type[Message], str] | tuple[type[Message], str, int]
"""The type of an event, with its topic if it has one, and with its topic and hops if it has hops."""


@runtime_checkable
class RefusableTransport(Protocol):
    """A transport whose broker may refuse permissions."""

    @property
    def refusal(self) -> AgentBusError | None:
        """Why there is no link, when trying again does not help; None otherwise."""
        ...


def with_room(lanes: dict[K, V]) -> dict[K, V]:
    """Those lanes, without any if there is no room for one more."""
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
    _lanes: dict[tuple[str, str, int], MessageBatch]

    @property
    def deadlines(self) -> DeadlineQueue:
        """The node's deadline queue."""
        return self.bus.deadlines

    def new_head(self, type_name: str, hops: int) -> Head:
        """Return the frame header of a new message from this port. It takes one sequence number."""
        bus = self.bus
        return type_name, self.source, bus.epoch, hops, bus.take_numbers(1), bus.clock_us()

    def put(self, subject: str, message: Message, hops: int, cause: Cause | str) -> bool:
        """Sends a message that wants no answer to any subject of the realm; otherwise like `post`."""
        lane, payload = self.lane(subject, full_name(message), hops), serialize(message)
        return not lane.add(payload, cause) and self._begin(lane, payload, cause)

    def put_alone(self, subject: str, message: Message, hops: int, cause: Cause | str) -> None:
        """Like `put`, in a frame of its own, so that a queue group shares message by message."""
        lane = self._new_lane(subject, full_name(message), hops)
        payload = serialize(message)
        self._check(lane, payload, cause)
        lane.put(payload, cause)
        self.bus.yield_to(lane)
        self.bus.emit(lane)

    def notify(self, subject: str, message: Message, nobody: Callable[[], None]) -> None:
        """Sends a message that wants no answer, in a frame of its own. Calls `nobody` if the broker says that nobody
        has got it."""
        lane = self._new_lane(subject, full_name(message), 0)
        payload = serialize(message)
        self._check(lane, payload)
        lane.put(payload)
        self.bus.yield_to(lane)
        self.bus.emit(lane, nobody)

    def _begin(self, lane: MessageBatch, payload: bytes, cause: Cause | str) -> bool:
        """Puts the first message into a frame. The connection is checked only here: it can't change within a turn
        of the event loop."""
        bus = self.bus
        self._check(lane, payload, cause)
        if lane.payloads:
            bus.emit(lane)
        lane.put(payload, cause)
        lane.thread = bus.thread
        bus.gathered(lane)
        return bus.transport.congested

    def lane(
        self,
        key: str,
        type_name: str,
        hops: int,
        subject: str = "",
        *,
        asking: RequestOptions | None = None,
        node: str = "",
    ) -> MessageBatch:
        """The lane to a subject; `key` tells lanes of one subject apart: those that carry calls from the others."""
        lane = self._lanes.get((key, type_name, hops))
        if lane is None:
            lane = self._new_lane(subject or key, type_name, hops, asking, node)
            self._lanes = with_room(self._lanes)
            self._lanes[key, type_name, hops] = lane
        return lane

    def _new_lane(
        self, subject: str, type_name: str, hops: int, asking: RequestOptions | None = None, node: str = ""
    ) -> MessageBatch:
        warn_of_default_package(self.bus.transport, type_name)
        guard = self.bus.guard
        sealing = guard.overhead if guard else 0
        max_payload = self.bus.transport.max_payload
        return MessageBatch(subject, type_name, self.source, hops, max_payload, sealing, asking=asking, node=node)

    def _check(self, lane: MessageBatch, payload: bytes, cause: Cause | str = "", *, live: bool = True) -> None:
        transport = self.bus.transport
        if live and not transport.connected:
            if self.bus.closed:
                raise NotConnected(f"the node of {self.source!r} was stopped: make and start a new one")
            if isinstance(transport, RefusableTransport) and (refusal := transport.refusal) is not None:
                raise refusal
            raise NotConnected(f"no link to {transport.url}: try again when the node is connected")
        if self.bus.guard is not None:
            self.bus.guard.vouch(self.source)
        if lane.hops > self.bus.max_hops:
            raise HopLimitExceeded(
                f"{lane.type_name}: {lane.hops} messages caused one another, the limit is {self.bus.max_hops}: "
                "look for agents that answer each other for ever, or raise max_hops"
            )
        if len(payload) + lane.overhead + (cause_bytes(cause) if cause else 0) > transport.max_payload:
            raise PayloadTooLarge(
                f"{lane.type_name} of {len(payload)} bytes is more than the broker takes ({transport.max_payload}, "
                f"of which {lane.overhead} go to the frame): send it in parts, or raise the broker's max_payload"
            )


def warn_of_default_package(transport: Transport, type_name: str) -> None:
    """Log the warning, at most once for each type in a process."""
    if type_name not in unreported or transport.url.startswith("memory:"):
        return
    unreported.discard(type_name)
    package, _, name = type_name.rpartition(".")
    get_logger("agentbus").warning(
        f"The message type {type_name} is named after its file. Moving the class would leave its stored events "
        "unhandled, and another service with the same file name would share the type. "
        f'Write `class {name}(Message, package="{package}")` to keep the present name.'
    )
