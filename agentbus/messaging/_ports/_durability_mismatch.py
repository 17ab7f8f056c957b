"""Warns when an event is published with ``durable=True`` although its only subscriber is live.

The two kinds of events use different subjects, so such a subscriber silently receives nothing. A node knows only its
own subscribers. If they are all live, it checks once that the stream has no consumers besides those of this node.
This is no error, because the event waits for a durable subscriber. `_live_event_check` handles the reverse mistake.

The warning waits for `WAIT_S`, because a program may publish a type in both ways on purpose. Ports call this module
only when they create a batch for a type and topic, so further events cost nothing.
"""

from __future__ import annotations

import asyncio
from contextvars import Context
from typing import TYPE_CHECKING, NamedTuple

from ..._concurrency._tasks import OwnedTasks, wait_for_event
from ..._support._subjects import ALL, matches
from ...errors import AgentBusError
from ...transports._interface import Inspecting
from .._bus import Bus
from .._sites._site_placement import site_of

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger

WAIT_S = 1.0
"""Seconds in which the node may also publish the type in the other way."""


class Subscriber(NamedTuple):
    """An `@on` behavior, as ``agent.method``, with its node's logger and the stream of the realm's durable events."""

    behavior: str
    log: FilteringBoundLogger
    stream: str


class DurabilityCheck:
    """Compares the events that one node publishes with its subscribers: ``bus.shared(DurabilityCheck)``."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._subscribers: dict[tuple[str, bool], dict[str, Subscriber]] = {}  # by type and durability, then by topic
        self._consumers: set[tuple[str, str]] = set()
        self._published_live: set[str] = set()
        self._checked: set[str] = set()
        self._tasks = OwnedTasks()
        self._stopping = asyncio.Event()

    def subscribed(self, type_name: str, topic: str, consumer: str, subscriber: Subscriber) -> None:
        """Record a subscriber. `consumer` is its durable name, and is empty for a live subscriber."""
        self._subscribers.setdefault((type_name, bool(consumer)), {}).setdefault(topic, subscriber)
        if consumer:
            self._consumers.add((consumer, type_name))

    def live(self, type_name: str) -> None:
        """Record a live event."""
        self._published_live.add(type_name)

    def durable(self, type_name: str, topic: str) -> None:
        """Record a durable event."""
        if (subscriber := self._missed(type_name, topic)) is not None and not self._stopping.is_set():
            check = self._check(type_name, subscriber)
            self._tasks.spawn(check, f"check the subscribers of {type_name}", context=Context())

    async def aclose(self) -> None:
        """Finish the checks without waiting, so that a short program gets its warnings too."""
        self._stopping.set()
        await asyncio.gather(*self._tasks)

    def _missed(self, type_name: str, topic: str) -> Subscriber | None:
        """Return a subscriber that misses a durable event, if this node has only live subscribers."""
        if type_name in self._checked or (type_name, True) in self._subscribers or type_name.startswith("agentbus."):
            return None
        for pattern, subscriber in self._subscribers.get((type_name, False), {}).items():
            if pattern in (ALL, topic) or (topic and matches(pattern, topic)):
                self._checked.add(type_name)
                return subscriber
        return None

    async def _check(self, type_name: str, subscriber: Subscriber) -> None:
        await wait_for_event(self._stopping, WAIT_S)
        if self._bus.closed or type_name in self._published_live or (type_name, True) in self._subscribers:
            return
        if await self._has_only_own_consumers(subscriber.stream):
            subscriber.log.warning(
                "an event was published with durable=True, but its only subscriber is live and does not receive it",
                type=type_name,
                behavior=subscriber.behavior,
                remedy='add durable="NAME" to the @on decorator, or publish the event without durable=True',
            )

    async def _has_only_own_consumers(self, stream: str) -> bool:
        transport = self._bus.transport
        if not isinstance(transport, Inspecting) or site_of(transport):  # each site has its own stream
            return False
        try:
            count = (await transport.stream_state(stream)).consumers
        except AgentBusError:
            return False
        # A durable behavior has one consumer for its events, and one for returned dead letters.
        return count is not None and count <= 2 * len(self._consumers)
