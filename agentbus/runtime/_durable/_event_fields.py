"""Warns if a release changes the fields of a durable handler's event, so that the handler may misread stored events.

A single event cannot reveal such a change, because a renamed field looks like one added field and one zero value. Each
handler therefore records its fields in ``{realm}.seen.{node}.reader.fields.{consumer}``, and compares them with the
newest record of any node. Any member can write such a record, so a difference never prevents a start.

The events of a durable method contain its requests, so its record describes the type of the request.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from contextvars import Context
from math import inf

from google.protobuf.message import DecodeError

from ... import _upward as upward
from ..._concurrency._tasks import cancel, spawn, wait_for_event
from ...agents._agent_and_node_views import AgentView
from ...agents._behavior_specs import TURNS_OF, OnSpec
from ...declared._field_lists import EventFields, fields_of
from ...errors import AgentBusError, Unauthorized
from ...messaging._bus import Bus
from ...messaging._durable._durable_streams import DurableStreams
from ...messaging._durable._reader_records import RENEW_S
from ...messaging._encoding._serialization import full_name
from ...transports._unguessable_ids import unguessable_id

BUILT_IN_TYPES = "agentbus.wire."
START_S = 1.0
"""How long the start of a handler waits for the comparison, which then continues in the background."""
ATTEMPT_S = 5.0
RETRY_S = 60.0


def _renewal_times(_: Bus) -> dict[str, float]:
    """The loop time of each consumer's next write. It is shared, so that a restart of an agent writes nothing."""
    return {}


class EventFieldRecord:
    """Compares and records the fields of one consumer, and keeps the record from expiring."""

    def __init__(self, host: AgentView, streams: DurableStreams, consumer: str, spec: OnSpec) -> None:
        self._host = host
        self._bus = host.port.bus
        self._streams = streams
        self._consumer = consumer
        method = next((each for each in host.behaviors.rpc if TURNS_OF + each.name == spec.name), None)
        self._is_request = method is not None
        self._kind = (method or spec).type
        self._due_s = self._bus.shared(_renewal_times)
        self._attempted = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    async def begin(self) -> None:
        """Start the work. The caller must call `stop`, even if this call is cancelled."""
        if full_name(self._kind).startswith(BUILT_IN_TYPES):
            return
        self._task = spawn(self._run(), f"{self._consumer}: record the fields", context=Context())
        if self._consumer not in self._due_s:
            await wait_for_event(self._attempted, START_S)

    def stop(self) -> None:
        """See `Consumption.stop`."""
        cancel(self._task)

    async def _run(self) -> None:
        now = self._bus.loop.time
        while (due_s := self._due_s.get(self._consumer, now())) < inf:
            await asyncio.sleep(due_s - now())
            pause_s = RENEW_S
            try:
                async with asyncio.timeout(ATTEMPT_S):
                    await self._compare_and_store()
            except Unauthorized:  # Only the role `agent` may write records.
                pause_s = inf
            except AgentBusError, TimeoutError:
                pause_s = RETRY_S
            self._due_s[self._consumer] = now() + pause_s
            self._attempted.set()

    async def _compare_and_store(self) -> None:
        bus = self._bus
        body = EventFields(fields=fields_of(self._kind.DESCRIPTOR)).SerializeToString(deterministic=True)
        await self._streams.ensure_seen()
        stored = await bus.transport.last(self._streams.seen, self._subject("*"))
        if stored is not None and stored.body != body:
            with suppress(DecodeError, IndexError):  # A malformed record is replaced.
                fields = EventFields.FromString(stored.body).fields
                upward.warn_of_changed_event(self._host, fields, self._kind, is_request=self._is_request)
        elif stored is not None and bus.clock_us() / 1e6 - stored.time_s < RENEW_S:
            return
        subject = self._subject(bus.node)
        await bus.transport.store(subject, body, message_id=unguessable_id(f"{subject}:{bus.epoch:x}:{bus.clock_us()}"))

    def _subject(self, node: str) -> str:
        return f"{self._bus.subjects.realm}.seen.{node}.reader.fields.{self._consumer}"
