"""Lets a publisher find the durable subscribers of a type, even while they are down.

Most nodes may neither list consumers nor read the bucket of an entity. Each agent therefore stores a list of its
durable subscriptions in ``{realm}.seen.{node}.reader.type.{type}.{agent}``, once for each of their types. The subjects
show which agents to ask, and an agent's newest record of any type and node counts. `_seen_horizon` removes old records.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from contextlib import suppress
from contextvars import Context
from typing import NamedTuple, Protocol

from ..._concurrency._tasks import cancel, spawn, wait_for_event
from ..._support._subjects import ALL, matches, type_token
from ...errors import AgentBusError, Unauthorized
from ...transports._unguessable_ids import unguessable_id
from .._bus import Bus

START_S = 1.0
"""How long the start of an agent waits for its records, which are then stored in the background."""
RETRY_S = 60.0
RENEW_S = 86400.0
MAX_AGENTS = 32
"""The number of a type's subscribers whose records a publisher reads."""


class DurableSubscription(NamedTuple):
    """An `@on` behavior that receives durable events.

    Attributes:
        topic: The topic pattern.
        behavior: Its name, as ``agent.method``.
        durable: The durable name of its consumer. It is empty for an entity, which has no consumer.
    """

    type: str
    topic: str
    behavior: str
    durable: str


def covers(pattern: str, topic: str) -> bool:
    """Return whether a subscriber of a topic pattern receives the events of a topic, which may be empty."""
    return pattern in (ALL, topic) or bool(topic and matches(pattern, topic))


class _Streams(Protocol):
    """The part of `DurableStreams` that a record needs."""

    async def ensure(self) -> None: ...
    async def ensure_seen(self) -> None: ...


def seen_stream(bus: Bus) -> str:
    return f"agentbus_{bus.subjects.realm}_seen"


def _subject(bus: Bus, node: str, token: str, agent: str) -> str:
    return f"{bus.subjects.realm}.seen.{node}.reader.type.{token}.{agent}"


async def read_subscriptions(bus: Bus, type_name: str) -> list[DurableSubscription]:
    """Return the recorded subscriptions to a type. Raises `AgentBusError`, also if the stream does not exist."""
    transport, stream = bus.transport, seen_stream(bus)
    pattern = _subject(bus, "*", type_token(type_name), "*")
    if await transport.last(stream, pattern) is None:  # This is cheaper for the broker than a listing.
        return []
    agents = sorted({subject.rpartition(".")[2] for subject in await transport.subjects(stream, pattern)})
    found: list[DurableSubscription] = []
    for agent in agents[:MAX_AGENTS]:
        if stored := await transport.last(stream, _subject(bus, "*", "*", agent)):
            with suppress(ValueError, TypeError, RecursionError):  # Any member can write a record.
                found += [DurableSubscription(*map(str, each)) for each in json.loads(stored.body)]
    return [each for each in found if each.type == type_name]


class SubscriberRecord:
    """Stores the durable subscriptions of one agent, and keeps them from expiring."""

    def __init__(self, bus: Bus, streams: _Streams, agent: str, subscriptions: Sequence[DurableSubscription]) -> None:
        self._bus = bus
        self._streams = streams
        self._agent = agent
        self._subscriptions = sorted(subscriptions)
        self._attempted = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    async def begin(self) -> None:
        """Start the work. The caller must call `stop`, even if this call is cancelled."""
        self._task = spawn(self._run(), f"{self._agent}: record the durable subscriptions", context=Context())
        await wait_for_event(self._attempted, START_S)

    def stop(self) -> None:
        cancel(self._task)

    async def _run(self) -> None:
        is_incomplete = False
        while True:
            try:
                await self._store(is_incomplete=is_incomplete)
                is_incomplete = False
            except Unauthorized:  # Only the role `agent` may write records.
                return
            except AgentBusError:
                is_incomplete = True
            finally:
                self._attempted.set()
            await asyncio.sleep(RETRY_S if is_incomplete else RENEW_S)

    async def _store(self, *, is_incomplete: bool) -> None:
        bus, body = self._bus, json.dumps(self._subscriptions).encode()
        await self._streams.ensure()  # On a small disk, the log must get its room first.
        await self._streams.ensure_seen()
        stored = await bus.transport.last(seen_stream(bus), _subject(bus, "*", "*", self._agent))
        # Each process can have a new node name, so a record for each start would fill the stream.
        if stored and stored.body == body and bus.clock_us() / 1e6 - stored.time_s < RENEW_S and not is_incomplete:
            return
        for token in sorted({type_token(each.type) for each in self._subscriptions}):
            subject = _subject(bus, bus.node, token, self._agent)
            message_id = unguessable_id(f"{subject}:{bus.epoch:x}:{bus.clock_us()}")
            await bus.transport.store(subject, body, message_id=message_id)
