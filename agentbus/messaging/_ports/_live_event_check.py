"""Makes a live `publish` fail if the event's only subscribers are durable.

Live and durable events use different subjects, so a durable subscriber never receives a live event. Asking the broker
for each event would be too slow, so a node checks each type in two steps:

1. It reads the type's durable subscriptions from their records. An event waits for this if the last read is older than
   `VALID_S`. A steady publisher reads ahead in the background. Most types have no such subscription, and need nothing
   else.
2. If a subscription covers the event's topic, the node sends a probe to the event's subject, and the broker reports
   whether anybody subscribes. If somebody does, the topic needs no check until the next read. Further probes find out
   whether that subscriber uses wildcards, so that a publisher with many topics does not wait for each of them.

Live events must work without storage, so a type whose records cannot be read has no durable subscribers.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from math import inf

from ..._concurrency._tasks import OwnedTasks, cancel_and_wait, wait_for_event
from ..._support._subjects import ALL, type_token
from ...errors import AgentBusError, NoResponders, Unauthorized
from ...transports._domains import uplink_hint
from ...transports._extensions import extensions_of
from ...transports._interface import Inspecting, has_custom_permissions
from .._bus import Bus
from .._encoding._serialization import PLAIN
from ._known_receivers import has_stored_work
from ._subscriber_records import DurableSubscription, covers, read_subscriptions, seen_stream

WAIT_S = 1.0
"""How long a publisher waits for each step. An outage of the storage must not stop live events."""
VALID_S = 10.0
"""Seconds for which the answers about a type are used."""
READ_AHEAD_S = 1.0
"""An event starts the next read in the background if the answers expire within this time."""
SCANNED_PATTERNS = 8
"""The number of a node's own topic patterns that are matched for each frame. Probes find the other subscribers."""
ANY_TOKEN = "~"
"""Stands for any token in the topic of a probe, because in practice only a wildcard matches it."""


def _generalizations(topic: str) -> list[str]:
    """Return the topic with ever fewer of its last tokens replaced: ``~.~``, ``eu.~`` and ``eu.fr``."""
    tokens = topic.split(".") if topic else []
    return [".".join(tokens[:kept] + [ANY_TOKEN] * (len(tokens) - kept)) for kept in range(len(tokens) + 1)]


@dataclass(slots=True)
class _EventType:
    """What a node knows about the subscribers of one type.

    Attributes:
        is_known: Is set when events need not wait for the records any longer.
        expires_s: The loop time at which the answers expire. It is infinite during a read.
        durable: The durable subscriptions.
        received: The topics of the probes that have found a live subscriber since the start of the last read.
        probing: Is held during a probe, so that a burst of events needs only one.
    """

    is_known: asyncio.Event = field(default_factory=asyncio.Event)
    expires_s: float = -inf
    durable: list[DurableSubscription] = field(default_factory=list[DurableSubscription])
    received: set[str] = field(default_factory=set[str])
    probing: asyncio.Lock = field(default_factory=asyncio.Lock)

    def suspects_of(self, topic: str) -> list[DurableSubscription]:
        """Return the durable subscriptions that cover a topic, unless it is known to have a live subscriber."""
        if topic in self.received:
            return []
        suspects = [each for each in self.durable if covers(each.topic, topic)]
        return suspects if suspects and self.received.isdisjoint(_generalizations(topic)) else []


class LiveEventCheck:
    """Checks the live events of one node: ``bus.shared(LiveEventCheck)``."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._types: dict[str, _EventType] = {}
        self._patterns_here: dict[str, Counter[str]] = {}  # the node's own live subscribers, by type
        self._tasks = OwnedTasks()

    def subscribed_live(self, type_name: str, pattern: str) -> None:
        """Report a live subscriber on this node. Its topics need no check."""
        self._patterns_here.setdefault(type_name, Counter())[pattern] += 1

    def unsubscribed_live(self, type_name: str, pattern: str) -> None:
        """Undo `subscribed_live`."""
        patterns = self._patterns_here[type_name]
        patterns[pattern] -= 1
        if not patterns[pattern]:
            del patterns[pattern]

    def forget(self, type_name: str) -> None:
        """Make the next event of a type wait for a new read of its records."""
        self._types.pop(type_name, None)

    def is_needed(self, type_name: str, topic: str) -> bool:
        """Return whether the publisher of an event must await `verify`. This is called once for each frame."""
        state = self._types.get(type_name)
        if state is not None and not state.durable and READ_AHEAD_S < state.expires_s - self._bus.loop.time() < inf:
            return False  # This usual case comes first, because matching the node's own patterns is slow.
        if type_name.startswith("agentbus.") or self._is_received_here(type_name, topic):
            return False
        state = self._state_of(type_name)
        return not state.is_known.is_set() or bool(state.durable and state.suspects_of(topic))

    async def verify(self, type_name: str, topic: str) -> None:
        """Raise `NoResponders` if a live event has durable subscribers, but no live ones."""
        if not self.is_needed(type_name, topic):
            return
        state = self._types[type_name]
        await wait_for_event(state.is_known, WAIT_S)
        state.is_known.set()
        async with state.probing:
            suspects = state.suspects_of(topic)
            if suspects and not await self._find_live_subscriber(type_name, topic, state):
                for each in suspects:
                    if await self._exists(each):
                        raise NoResponders(
                            f"nobody receives the live event {type_name}, because its subscriber {each.behavior} "
                            "receives only durable events. Publish the event with durable=True, or start a live "
                            "subscriber."
                        )
                state.durable = [each for each in state.durable if each not in suspects]

    async def aclose(self) -> None:
        await cancel_and_wait(*self._tasks)

    def _is_received_here(self, type_name: str, topic: str) -> bool:
        if not (patterns := self._patterns_here.get(type_name)):
            return False
        if ALL in patterns or topic in patterns:
            return True
        return any(covers(pattern, topic) for pattern in islice(patterns, SCANNED_PATTERNS))

    def _state_of(self, type_name: str) -> _EventType:
        """Return the state of a type, and start a read of its records if one is due."""
        if (state := self._types.get(type_name)) is None:
            state = self._types[type_name] = _EventType()
        remaining_s = state.expires_s - self._bus.loop.time()
        if remaining_s <= READ_AHEAD_S:
            if remaining_s <= 0:
                state.is_known.clear()
            state.expires_s = inf
            state.received.clear()
            self._tasks.spawn(self._read(type_name, state), f"find the subscribers of {type_name}", context=Context())
        return state

    async def _read(self, type_name: str, state: _EventType) -> None:
        try:
            with suppress(AgentBusError):
                if await self._may_read():
                    state.durable = await read_subscriptions(self._bus, type_name)
        finally:
            state.expires_s = self._bus.loop.time() + VALID_S
            state.is_known.set()

    async def _may_read(self) -> bool:
        transport = self._bus.transport
        if uplink_hint(transport):  # The server has no JetStream.
            return False
        return not has_custom_permissions(transport) or await extensions_of(transport).may_read(seen_stream(self._bus))

    async def _find_live_subscriber(self, type_name: str, topic: str, state: _EventType) -> bool:
        """Record the widest probe that somebody receives. Return False only if the broker has reported nobody."""
        bus, unheard = self._bus, set[str]()
        # Custom permissions may deny other topics. The broker does not report whether a denied probe has a receiver.
        probes = [topic] if has_custom_permissions(bus.transport) else _generalizations(topic)
        with suppress(AgentBusError):
            for probe in probes:
                number = bus.take_numbers(1)
                bus.calls.unheard.watch(number, partial(unheard.add, probe))
                # A probe is a frame without payloads, so that no other client can mistake it for an event.
                reply = f"{bus.inbox}_{number}_1{bus.reply_end}"
                bus.transport.send(bus.subjects.event(type_name, probe), PLAIN, reply)
            await bus.transport.flush(timeout_s=WAIT_S)
        if topic in unheard:
            return False
        state.received.add(next(probe for probe in probes if probe not in unheard))
        return True

    async def _exists(self, subscription: DurableSubscription) -> bool:
        """Return whether the subscriber's consumer or state still exists, which its record cannot show."""
        bus, transport = self._bus, self._bus.transport
        if not subscription.durable:
            return await has_stored_work(bus, subscription.behavior.partition(".")[0], WAIT_S)
        if isinstance(transport, Inspecting):
            consumer = f"{subscription.durable}--{type_token(subscription.type)}"
            try:
                await transport.consumer_position(f"agentbus_{bus.subjects.realm}_log", consumer, timeout_s=WAIT_S)
            except AgentBusError as error:
                return isinstance(error, Unauthorized)
        return True
