"""Makes a live `publish` fail if the event's only subscribers are durable.

Live and durable events use different subjects, so a durable subscriber never receives a live event. Asking the broker
for each event would be too slow, so a node checks each type in two steps:

1. It reads the type's durable subscriptions from their records. The first event waits for this, and later reads run in
   the background. Most types have no such subscription, and need nothing else.
2. If a subscription covers the event's topic, the node sends a probe to the event's subject, and the broker reports
   whether anybody subscribes. If somebody does, the program uses both kinds of events, and the subscription is ignored
   until the next read.

Live events must work without storage, so a type whose records cannot be read has no durable subscribers.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass, field
from math import inf

from ..._concurrency._tasks import OwnedTasks, cancel_and_wait, wait_for_event
from ..._support._subjects import type_token
from ...errors import AgentBusError, NoResponders, Unauthorized
from ...transports._domains import uplink_hint
from ...transports._interface import Inspecting, has_custom_permissions
from .._bus import Bus
from .._encoding._serialization import PLAIN
from ._known_receivers import has_stored_work
from ._subscriber_records import DurableSubscription, read_subscriptions, seen_stream

WAIT_S = 1.0
"""How long a publisher waits for each step. An outage of the storage must not stop live events."""
READ_EVERY_S = 10.0
"""Seconds after which an event starts the next read of its type's records."""


@dataclass(slots=True)
class _EventType:
    """What a node knows about the subscribers of one type.

    Attributes:
        is_known: Is set when events need not wait for the records any longer.
        due_s: The loop time of the next read. It is infinite during a read.
        suspects: The durable subscriptions beside which no live subscriber was found.
        probing: Is held during a probe, so that a burst of events needs only one.
    """

    is_known: asyncio.Event = field(default_factory=asyncio.Event)
    due_s: float = -inf
    suspects: list[DurableSubscription] = field(default_factory=list[DurableSubscription])
    probing: asyncio.Lock = field(default_factory=asyncio.Lock)

    def suspects_of(self, topic: str) -> list[DurableSubscription]:
        return [each for each in self.suspects if each.covers(topic)]


class LiveEventCheck:
    """Checks the live events of one node: ``bus.shared(LiveEventCheck)``."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._types: dict[str, _EventType] = {}
        self._received_here: set[str] = set()
        self._tasks = OwnedTasks()

    def subscribed_live(self, type_name: str) -> None:
        """Report a live subscriber on this node. Its type needs no check."""
        self._received_here.add(type_name)

    def forget(self, type_name: str) -> None:
        """Make the next event of a type wait for a new read of its records."""
        self._types.pop(type_name, None)

    def is_needed(self, type_name: str, topic: str) -> bool:
        """Return whether the publisher of an event must await `verify`. This is called once for each frame."""
        if type_name in self._received_here or type_name.startswith("agentbus."):
            return False
        state = self._state_of(type_name)
        return not state.is_known.is_set() or bool(state.suspects and state.suspects_of(topic))

    async def verify(self, type_name: str, topic: str) -> None:
        """Raise `NoResponders` if a live event has durable subscribers, but no live ones."""
        if not self.is_needed(type_name, topic):
            return
        state = self._types[type_name]
        await wait_for_event(state.is_known, WAIT_S)
        state.is_known.set()
        async with state.probing:
            suspects = state.suspects_of(topic)
            if suspects and not await self._has_live_subscriber(type_name, topic):
                for each in suspects:
                    if await self._exists(each):
                        raise NoResponders(
                            f"nobody receives the live event {type_name}, because its subscriber {each.behavior} "
                            "receives only durable events. Publish the event with durable=True, or start a live "
                            "subscriber."
                        )
            state.suspects = [each for each in state.suspects if each not in suspects]

    async def aclose(self) -> None:
        await cancel_and_wait(*self._tasks)

    def _state_of(self, type_name: str) -> _EventType:
        """Return the state of a type, and start a read of its records if one is due."""
        if (state := self._types.get(type_name)) is None:
            state = self._types[type_name] = _EventType()
        if self._bus.loop.time() >= state.due_s:
            state.due_s = inf
            self._tasks.spawn(self._read(type_name, state), f"find the subscribers of {type_name}", context=Context())
        return state

    async def _read(self, type_name: str, state: _EventType) -> None:
        try:
            with suppress(AgentBusError):
                if await self._may_read():
                    state.suspects = await read_subscriptions(self._bus, type_name)
        finally:
            state.due_s = self._bus.loop.time() + READ_EVERY_S
            state.is_known.set()

    async def _may_read(self) -> bool:
        transport = self._bus.transport
        if uplink_hint(transport):  # The server has no JetStream.
            return False
        may_read = getattr(transport, "_may_read", None) if has_custom_permissions(transport) else None
        return may_read is None or await may_read(seen_stream(self._bus))

    async def _has_live_subscriber(self, type_name: str, topic: str) -> bool:
        """Return False only if the broker has reported that nobody subscribes."""
        bus, nobody = self._bus, asyncio.Event()
        number = bus.take_numbers(1)
        bus.calls.unheard.watch(number, nobody.set)
        with suppress(AgentBusError):
            # The probe is a frame without payloads, so that no other client can mistake it for an event.
            bus.transport.send(bus.subjects.event(type_name, topic), PLAIN, f"{bus.inbox}_{number}_1{bus.reply_end}")
            await bus.transport.flush(timeout_s=WAIT_S)
        return not nobody.is_set()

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
