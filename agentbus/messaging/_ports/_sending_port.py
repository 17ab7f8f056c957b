"""A port sends the messages of one agent, or of the node itself.

Each kind of message has a module: `_port_events`, `_port_durable_events`, `_port_requests`, `_port_gather` and
`_port_replies`. They build on `_port_base`. `Port` inherits from them, because delegation would add a function call to
every message.

`post` and `reply` are plain functions that only add a message to a batch. Operations that may have to wait are
coroutines with a deadline.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from google.protobuf.message import Message

from ..._support._subjects import check_name
from ...errors import (
    AgentBusError,
)
from .._bus import Bus
from .._encoding._serialization import (
    Cause,
    full_name,
    serialize,
)
from .._pipeline._large_message_receiver import LargeMessageReceiver
from .._pipeline._large_message_sender import LargeMessageSender, PayloadStore
from .._requests._backpressure import SendWindow
from ._port_base import EMPTY_CACHE, MAX_LANES
from ._port_durable_events import DurableEventPort
from ._port_events import EventPort
from ._port_gather import GatherPort
from ._port_replies import ReplyPort


class Port(EventPort, DurableEventPort, GatherPort, ReplyPort):
    """One sender on the bus.

    Args:
        bus: The node's bus.
        source: The sender's name.
        ensure_streams: Creates the realm's streams for durable events if they do not exist.
    """

    __slots__ = (
        "_answers",
        "_durables",
        "_ensure_streams",
        "_lanes",
        "_pacers",
        "bus",
        "events",
        "routes",
        "skipped_repetitions",
        "source",
        "writers",
    )

    def __init__(self, bus: Bus, source: str, ensure_streams: Callable[[], Awaitable[None]]) -> None:
        self.bus = bus
        self._ensure_streams = ensure_streams
        self.source = check_name(source)
        self.events = EMPTY_CACHE
        self._durables = EMPTY_CACHE
        self.writers = EMPTY_CACHE
        self._answers = EMPTY_CACHE
        self._lanes = EMPTY_CACHE
        self._pacers: dict[str, SendWindow] | None = None
        self.routes = EMPTY_CACHE
        self.skipped_repetitions = 0

    def count_repetition(self) -> None:
        """Count a repeated message that this port's agent has skipped, as its sender or as its receiver."""
        self.skipped_repetitions += 1
        self.bus.counters.skipped_repetitions += 1

    def named(self, source: str) -> Port:
        """Return a port of the same node for another sender."""
        return Port(self.bus, source, self._ensure_streams)

    def put_to(self, agent: str, message: Message, hops: int, cause: Cause | str) -> tuple[bool, SendWindow | None]:
        """Like `post`, for a one-way message to an agent.

        Also returns a `SendWindow` if too much data is in flight to that agent. The caller must then await
        `SendWindow.keep_pace`.
        """
        name = full_name(message)
        lane, payload = self.lane_for(self.bus.subjects.agent(agent, name), message, hops), serialize(message)
        if lane.has_one_host is None:
            self._spread(lane, agent)
        congested = not lane.add(payload, cause) and self._begin(lane, payload, cause)
        if self._pacers is None or len(self._pacers) >= MAX_LANES:
            self._pacers = {}
        pacer = self._pacers.get(agent)
        if pacer is None:
            pacer = self._pacers[agent] = SendWindow(self, agent, self.bus.loop, self.bus.calls, self.bus.unheard)
        return congested, pacer if pacer.sent(message.ByteSize()) else None

    def enable_large_messages(self, store: PayloadStore) -> None:
        """Let the node send and receive messages above the broker's limit. Call this on the node's own port."""
        bus = self.bus
        bus.departures = LargeMessageSender(store, bus.loop)
        bus.arrivals = LargeMessageReceiver(
            store,
            node=self.source,
            inbox=bus.inbox,
            calls=bus.calls,
            refuse=bus.refuse,
            lost=bus.lost,
            reply_error=self._reply_error_as,
        )

    def _reply_error_as(self, source: str, inbox: str, sequence: int, error: AgentBusError, hops: int) -> None:
        port = self if source == self.source else self.named(source)
        port.reply_error(inbox, sequence, error, hops)
