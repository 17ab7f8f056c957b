"""Reads and writes the messages that hold records of calls.

A server that syncs every write stores one message after another, and needs about as long for an atomic batch of any
size as for nine single messages. The writes that arrive while others are in flight therefore wait, and share a batch.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from contextvars import Context
from dataclasses import replace
from typing import NamedTuple

from ...._concurrency._tasks import OwnedTasks, cancel
from ...._support._storage_defaults import REPLICAS
from ....errors import AgentBusError, Closed, ConfigurationError, Conflict, PayloadTooLarge, StorageFailed, StorageFull
from ....observability._loggers import get_logger
from ....transports._domains import uplink_hint
from ....transports._interface import MAX_BATCH, StoredMessage, has_custom_permissions, makes_streams
from ....transports._stream_specs import StreamLimits, WriteAmong, WriteRefused, is_missing_stream
from ..._bus import Bus
from .._durable_streams import DurableStreams, seen_spec
from .._record_growth import grow_if_half_full

FEWEST = 10
"""The number of waiting writes from which a batch is faster than single messages."""
BATCH_BYTES = 4 << 20


class _QueuedWrite(NamedTuple):
    write: WriteAmong
    result: asyncio.Future[int]


class RecordStream:
    """A node's access to the stream. Get it with `Bus.shared`. Its coroutines raise `StorageFailed`, `NotConnected`.

    Attributes:
        streams: The realm's streams. The node replaces them with its own.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self.streams = DurableStreams(bus.transport, bus.subjects, StreamLimits())
        self._waiting: list[_QueuedWrite] = []
        self._writing = OwnedTasks()
        self._is_writing = False
        self._is_permitted: bool | None = None

    def subject(self, node: str, *tokens: str) -> str:
        """Return a subject of a node, or with ``*`` a pattern for all nodes."""
        return ".".join((self._bus.subjects.realm, "seen", node, *tokens))

    async def is_available(self) -> bool:
        """Return False if the server has no JetStream, or does not let this NATS user read the stream."""
        transport = self._bus.transport
        if uplink_hint(transport):
            return False
        if self._is_permitted is None and has_custom_permissions(transport):
            self._is_permitted = await getattr(transport, "_may_read")(self.streams.seen)  # noqa: B009
            if not self._is_permitted:
                get_logger("agentbus", realm=self._bus.subjects.realm).warning(
                    "repeated requests and jobs are not compared with their earlier attempts, as without JetStream",
                    remedy="grant the permissions for records of calls in docs/nats-permissions.md",
                )
        return self._is_permitted is not False

    def close(self) -> None:
        """Fail the writes that have not ended."""
        cancel(*self._writing)

    # -- reading -------------------------------------------------------------------------------------------------------

    async def last(self, pattern: str) -> StoredMessage | None:
        """Return the newest message that matches."""
        return await _unless_missing(self._bus.transport.last(self.streams.seen, pattern))

    async def all_of(self, pattern: str) -> list[StoredMessage]:
        """Return the few messages that match, oldest first."""
        found: list[StoredMessage] = []
        after = self._bus.transport.after
        while message := await _unless_missing(after(self.streams.seen, pattern, found[-1].sequence if found else 0)):
            found.append(message)
        return found

    async def subjects(self, pattern: str) -> list[str]:
        """Return the subjects that match, and have a message."""
        return list(await _unless_missing(self._bus.transport.subjects(self.streams.seen, pattern)) or ())

    # -- writing -------------------------------------------------------------------------------------------------------

    def write(
        self, subject: str, body: bytes, *, expected: int | None = None, among: str = "", ttl_s: float | None = None
    ) -> asyncio.Future[int]:
        """Store a message as `Transport.store` does. The result is its sequence number."""
        result: asyncio.Future[int] = self._bus.loop.create_future()
        write = WriteAmong(subject=subject, body=body, expected=expected, among=among, ttl_s=ttl_s)
        self._waiting.append(_QueuedWrite(write, result))
        if not self._is_writing:
            self._is_writing = True
            self._writing.spawn(self._write_waiting(), "records of calls: write", context=Context())
        return result

    async def _write_waiting(self) -> None:
        group: list[_QueuedWrite] = []
        try:
            while group := self._take_group():
                try:
                    await self.streams.ensure_seen()
                    if len(group) < FEWEST or not await self._write_batch(group):
                        await self._write_each(group)
                except AgentBusError as error:  # The writes that have arrived meanwhile would wait just as long again.
                    _fail([*group, *self._waiting], error)
        finally:
            self._is_writing = False
            _fail([*group, *self._waiting], Closed("the node was closed while it recorded a call"))
            self._waiting.clear()

    def _take_group(self) -> list[_QueuedWrite]:
        waiting = [each for each in self._waiting if not each.result.done()]
        count = size = 0
        while count < min(len(waiting), MAX_BATCH) and size < BATCH_BYTES:
            size += len(waiting[count].write.body)
            count += 1
        self._waiting = waiting[count:]
        return waiting[:count]

    async def _write_batch(self, group: Sequence[_QueuedWrite]) -> bool:
        """Return False if the batch was refused, which one of its writes may have caused."""
        try:
            writes = [each.write for each in group]
            stored = await self._bus.transport.store_all(writes, message_id=secrets.token_hex(12))
        except ConfigurationError, Conflict, PayloadTooLarge, StorageFull, WriteRefused:
            return False
        for each, acknowledgement in zip(group, stored, strict=True):
            if not each.result.done():
                each.result.set_result(acknowledgement.sequence)
        return True

    async def _write_each(self, group: Sequence[_QueuedWrite]) -> None:
        await (self._write_one(group[0]) if len(group) == 1 else asyncio.gather(*map(self._write_one, group)))

    async def _write_one(self, waiting: _QueuedWrite) -> None:
        try:
            try:
                sequence = await self._store(waiting.write)
            except StorageFull:
                await self._make_room()
                sequence = await self._store(waiting.write)
            except WriteRefused:  # A site allows no time to live until its uplink has brought the migration.
                if waiting.write.ttl_s is None:
                    raise
                sequence = await self._store(replace(waiting.write, ttl_s=None))
        except StorageFull:
            command = self._bus.subjects.command("cluster --max-bytes seen=SIZE")
            text = f"a call was not made, because {self.streams.seen} has no room for its record. Run `{command}`."
            _fail([waiting], StorageFailed(text))  # Unlike `StorageFull`, it lets stored work wait.
        except AgentBusError as error:
            _fail([waiting], error)
        else:
            if not waiting.result.done():
                waiting.result.set_result(sequence)

    async def _store(self, write: WriteAmong) -> int:
        stored = await self._bus.transport.store(
            write.subject,
            write.body,
            message_id=secrets.token_hex(12),
            headers={},
            expected=write.expected,
            among=write.among,
            ttl_s=write.ttl_s,
        )
        return stored.sequence

    async def _make_room(self) -> None:
        """With identities, the enroller does this."""
        if makes_streams(self._bus.transport):
            with suppress(AgentBusError):
                await grow_if_half_full(self._bus.transport, seen_spec(self._bus.subjects.realm, REPLICAS))


def _fail(group: Sequence[_QueuedWrite], error: AgentBusError) -> None:
    for each in group:
        if not each.result.done():
            each.result.set_exception(error)
            each.result.exception()  # Its handler may have been abandoned, which must not be logged as a lost error.


async def _unless_missing[T](read: Awaitable[T]) -> T | None:
    """Only a write creates the stream, so that a realm whose handlers send nothing reserves no storage for it."""
    try:
        return await read
    except StorageFailed as error:
        if not is_missing_stream(error):
            raise
        return None
