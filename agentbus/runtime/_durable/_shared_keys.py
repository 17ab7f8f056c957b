"""Decides for which events a handler with `strict_idempotency` omits its agent's name from its receivers' keys.

Without `strict_idempotency`, these keys include the name. An event whose handling started without the setting must keep
its keys, but a first attempt leaves no record. The first agent with the setting therefore stores a time for all agents
of its durable name, in ``{realm}.seen.{node}.reader.keys.{consumer}``. The events that the broker has stored before
that time keep the name.

The time is 0 for a new consumer. Otherwise, it is in the future, because copies without the setting continue to start
events during a rolling deployment. A storage time, unlike a sequence number, also identifies a retried dead letter.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from contextvars import Context

from ..._concurrency._tasks import cancel, spawn
from ..._support._storage_defaults import STORAGE_S
from ...errors import AgentBusError, Conflict, StorageFull, Unauthorized
from ...messaging._bus import Bus
from ...messaging._durable._durable_streams import DurableStreams
from ...messaging._durable._reader_records import RENEW_S
from ...transports._interface import Inspecting, StoredMessage, last_confirmed
from ...transports._stream_specs import NoConsumer
from ...transports._unguessable_ids import unguessable_id

DEPLOYMENT_S = 3600
"""How long copies without `strict_idempotency` may continue to run."""
CHECK_S = 3600.0
MAX_DIGITS = 20


class SharedKeyRecord:
    """Reads or creates the record of one consumer, and keeps the record from expiring.

    Attributes:
        since_s: The recorded Unix time.
    """

    def __init__(self, bus: Bus, streams: DurableStreams, consumer: str) -> None:
        self._bus = bus
        self._streams = streams
        self._consumer = consumer
        self._task: asyncio.Task[None] | None = None
        self.since_s = 0

    async def begin(self) -> None:
        """Set `since_s`. Call this before the consumer is created. Raises `StorageFailed` or `NotConnected`."""
        stored = None
        try:
            await self._streams.ensure_seen()
            stored = await self._read()
            self.since_s = await self._first_time_s() if stored is None else _decode(stored)
            await self._renew(stored)
        except Conflict:  # Another node was first.
            self.since_s = _decode(await last_confirmed(self._bus.transport, self._streams.seen, self._subject("*")))
        except (StorageFull, Unauthorized):
            # Each start would choose another time if none is stored, which would change the keys again and again.
            self.since_s = _decode(stored)
        self._task = spawn(self._keep(), f"{self._consumer}: renew the record of keys", context=Context())

    def stop(self) -> None:
        """See `Consumption.stop`."""
        cancel(self._task)

    async def _first_time_s(self) -> int:
        transport = self._bus.transport
        if not isinstance(transport, Inspecting):
            return 0
        try:
            await transport.consumer_position(self._streams.log, self._consumer, timeout_s=STORAGE_S)
        except NoConsumer:
            return 0
        return self._bus.clock_us() // 1_000_000 + DEPLOYMENT_S

    async def _keep(self) -> None:
        while True:
            await asyncio.sleep(CHECK_S)
            with suppress(AgentBusError):  # The record lasts for many further checks.
                await self._renew(await self._read())

    async def _read(self) -> StoredMessage | None:
        return await self._bus.transport.last(self._streams.seen, self._subject("*"))

    async def _renew(self, stored: StoredMessage | None) -> None:
        """Write the record if it is missing or old."""
        bus = self._bus
        if stored is not None and bus.clock_us() / 1e6 - stored.time_s < RENEW_S:
            return
        subject = self._subject(bus.node)
        await bus.transport.store(
            subject,
            b"%d" % self.since_s if stored is None else stored.body,
            message_id=unguessable_id(f"{subject}:{bus.epoch:x}:{bus.clock_us()}"),
            expected=0 if stored is None else stored.sequence,
            among=self._subject("*"),
        )

    def _subject(self, node: str) -> str:
        return f"{self._bus.subjects.realm}.seen.{node}.reader.keys.{self._consumer}"


def _decode(stored: StoredMessage | None) -> int:
    """Any member can write a record, so a malformed record must not prevent a start."""
    return int(stored.body[:MAX_DIGITS]) if stored is not None and stored.body.isdigit() else 0
