"""Reads and writes the messages that hold records of calls."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import NamedTuple

from ...._concurrency._tasks import OwnedTasks, cancel
from ...._support._storage_defaults import REPLICAS
from ....errors import AgentBusError, Closed, StorageFailed, StorageFull
from ....observability._loggers import get_logger
from ....transports._domains import uplink_hint
from ....transports._extensions import extensions_of
from ....transports._interface import StoredMessage, has_custom_permissions, makes_streams
from ....transports._stream_specs import StreamLimits, WriteRefused, is_missing_stream
from ..._bus import Bus
from .._durable_streams import DurableStreams, seen_spec
from .._record_growth import grow_if_half_full


class _RecordWrite(NamedTuple):
    subject: str
    body: bytes
    expected: int | None
    among: str
    ttl_s: float | None


class RecordStream:
    """A node's access to the stream. Get it with `Bus.shared`. Its coroutines raise `StorageFailed`, `NotConnected`.

    Attributes:
        streams: The realm's streams. The node replaces them with its own.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self.streams = DurableStreams(bus.transport, bus.subjects, StreamLimits())
        self._writing = OwnedTasks()
        self._opening: asyncio.Task[None] | None = None  # the latest attempt to create the stream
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
            self._is_permitted = await extensions_of(transport).may_read(self.streams.seen)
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
        writing = self._write(_RecordWrite(subject, body, expected, among, ttl_s), result)
        task = self._writing.spawn(writing, "records of calls: write", context=Context())
        task.add_done_callback(partial(_fail_if_unfinished, result))
        return result

    async def _write(self, write: _RecordWrite, result: asyncio.Future[int]) -> None:
        try:
            await self._open()
            try:
                sequence = await self._store(write)
            except StorageFull:
                await self._make_room()
                sequence = await self._store(write)
            except WriteRefused:  # A site allows no time to live until its uplink has brought the migration.
                if write.ttl_s is None:
                    raise
                sequence = await self._store(write._replace(ttl_s=None))
        except StorageFull:
            command = self._bus.subjects.command("cluster --max-bytes seen=SIZE")
            text = f"a call was not made, because {self.streams.seen} has no room for its record. Run `{command}`."
            _fail(result, StorageFailed(text))  # Unlike `StorageFull`, it lets stored work wait.
        except AgentBusError as error:
            _fail(result, error)
        else:
            if not result.done():
                result.set_result(sequence)

    async def _open(self) -> None:
        """Create the stream. Concurrent writes share one attempt, so that their timeouts do not add up in an outage."""
        opening = self._opening
        if opening is None or (opening.done() and (opening.cancelled() or opening.exception())):
            opening = self._writing.spawn(self.streams.ensure_seen(), "records of calls: open", expected=AgentBusError)
            self._opening = opening
        await opening

    async def _store(self, write: _RecordWrite) -> int:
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


def _fail(result: asyncio.Future[int], error: AgentBusError) -> None:
    if not result.done():
        result.set_exception(error)
        result.exception()  # Its handler may have been abandoned, which must not be logged as a lost error.


def _fail_if_unfinished(result: asyncio.Future[int], _: object) -> None:
    if not result.done():
        _fail(result, Closed("the node was closed while it recorded a call"))


async def _unless_missing[T](read: Awaitable[T]) -> T | None:
    """Only a write creates the stream, so that a realm whose handlers send nothing reserves no storage for it."""
    try:
        return await read
    except StorageFailed as error:
        if not is_missing_stream(error):
            raise
        return None
