"""Store the payloads of durable events that exceed the broker's message size in the realm's content stream.

The pieces are stored before their event, on ``{realm}.content.{node}.{name}.{piece}``, and are removed after it (see
`messaging._durable._trimming._payloads`). An event therefore stays readable without its publisher or the publisher's
disk. If the publisher is killed during the upload, the event is not published.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from math import ceil

from .._lowlevel import Bus
from .._lowlevel.flow_control import STORED_PIECE_BYTES
from .._lowlevel.frames import ContentPending, LargeMessage
from .._lowlevel.storage import (
    ContentGate,
    DomainTransport,
    DurableStreams,
    RoomGate,
    makes_streams,
    new_location,
    unguessable_id,
)
from ..errors import AgentBusError, ContentInvalid, ContentNotFound, PayloadTooLarge, StorageFull, Unauthorized
from ..transports._interface import Inspecting, StoredMessage
from ._file_dag import FileBuilder

HEAD = 1024
"""The maximum size of the headers of a piece, in bytes."""
AT_ONCE = 16
"""The number of pieces that are sent or read concurrently."""
COPY_S = 60.0
"""Seconds for which a payload may arrive after its event, even if all sources seem to be up to date."""
MAX_AWAITED = 16384
"""The number of missing payloads that are remembered."""


class DurablePayloadStore:
    """Writes and reads the payloads of large durable events for one node."""

    def __init__(self, bus: Bus, streams: DurableStreams) -> None:
        self._bus = bus
        self._streams = streams
        self._prefix = f"{bus.subjects.realm}.content."
        self._missed_s: dict[str, float] = {}  # when the payload at a location was first found missing

    async def add(self, kind: str, payload: bytes, timeout_s: float, where: str = "", hops: int = 0) -> LargeMessage:
        """Store the payload of a message.

        Args:
            timeout_s: The timeout for each piece.
            where: The location at which the payload was stored before. By default, a new location is used.
            hops: The number of hops of the event.

        Raises:
            PayloadTooLarge: The payload exceeds the limit of the content stream.
            StorageFull: The log or the content stream has no room.
            StorageFailed, NotConnected: The broker could not store a piece.
            Unauthorized: The realm's permissions predate large events.
        """
        bus = self._bus
        size = min(STORED_PIECE_BYTES, max(bus.transport.max_payload - HEAD, bus.transport.max_payload // 2))
        pieces = [payload[at : at + size] for at in range(0, len(payload), size)]
        root = await asyncio.to_thread(_address, payload)
        try:
            await self._streams.ensure_content()
            await self._check_size(kind, len(payload))
            await bus.shared(RoomGate).wait(0, hops, timeout_s)  # A refused event would leave its payload behind.
            where = where or new_location(bus, kind)
            await self._store_with_room(where, pieces, hops, timeout_s)
        except Unauthorized as error:
            raise Unauthorized(
                f"{kind} of {len(payload)} bytes was not published: {error}. The realm does not permit events of this "
                "size. Ask its operator to run `agentbus realm push`"
            ) from error
        return LargeMessage(root=root, size=len(payload), type=kind, store=where)

    async def _check_size(self, kind: str, size: int) -> None:
        """Refuse a payload that no removal can make room for."""
        transport, stream = self._bus.transport, self._streams.content_written
        known = self._bus.shared(ContentGate).state
        if not isinstance(transport, Inspecting) or (known is not None and size < known.limits.max_bytes):
            return
        limit = -1
        with suppress(AgentBusError):  # The broker's own limit still applies.
            limit = (await transport.stream_state(stream)).limits.max_bytes
        if 0 < limit <= size:
            name = stream.removeprefix(f"agentbus_{self._bus.subjects.realm}_")
            raise PayloadTooLarge(
                f"{kind} of {size} bytes does not fit into {stream}, whose limit is {limit} bytes. Enlarge the stream "
                f"with `{self._bus.subjects.command(f'cluster --max-bytes {name}=SIZE')}`."
            )

    async def _store_with_room(self, where: str, pieces: list[bytes], hops: int, timeout_s: float) -> None:
        gate, size = self._bus.shared(ContentGate), sum(map(len, pieces))
        await gate.wait(size, hops, timeout_s)
        try:
            await self._store(where, pieces, timeout_s)
        except StorageFull:
            await self._remove(where)
            try:
                await gate.repeat(partial(self._store, where, pieces), size, hops, timeout_s)
            except StorageFull:
                await self._remove(where)
                raise

    async def _store(self, where: str, pieces: list[bytes], timeout_s: float) -> None:
        store, marks = self._bus.transport.store, f"{where}:{self._bus.take_numbers(1)}"
        for start in range(0, len(pieces), AT_ONCE):
            some = enumerate(pieces[start : start + AT_ONCE], start)
            stored = [
                store(
                    f"{self._prefix}{where}.{number}",
                    piece,
                    message_id=unguessable_id(f"{marks}:{number}"),
                    timeout_s=timeout_s,
                )
                for number, piece in some
            ]
            outcomes = await asyncio.gather(*stored, return_exceptions=True)
            for outcome in outcomes:
                if isinstance(outcome, BaseException):
                    raise outcome

    async def _remove(self, where: str) -> None:
        """Purge the stored pieces of a message, if this node is allowed to. Otherwise they are removed later."""
        if makes_streams(self._bus.transport):
            with suppress(AgentBusError):
                await self._bus.transport.purge(self._streams.content_written, f"{self._prefix}{where}.*")

    async def fetch(self, reference: LargeMessage) -> bytes:
        """Read the payload of a message.

        Raises:
            ContentPending: The payload is still on its way from an outbox.
            ContentNotFound: The stream has dropped the payload.
            ContentInvalid: The payload does not match the address or size in the message.
            StorageFailed, NotConnected, Unauthorized: The stream cannot be read.
        """
        transport = self._bus.transport
        stream = self._streams.content
        self._bus.shared(ContentGate).note_read()

        def oldest(subject: str) -> Awaitable[StoredMessage | None]:
            return transport.after(stream, subject, 0)

        # The payload may have been stored again in pieces of another size, while the first copy expires.
        for read in (oldest, partial(transport.last, stream)):
            payload = await self._read(reference, read)
            if len(payload) == reference.size and await asyncio.to_thread(_address, payload) == reference.root:
                return payload
        raise ContentInvalid(f"the content of this {reference.type} was replaced by something else")

    async def _read(self, reference: LargeMessage, read: Callable[[str], Awaitable[StoredMessage | None]]) -> bytes:
        pieces: list[bytes] = []
        size = 0
        may_arrive = await self._may_arrive(reference.store)  # first, because the payload can arrive between two reads
        while size < reference.size:
            count = min(AT_ONCE, ceil((reference.size - size) / len(pieces[0]))) if pieces else 1
            subjects = [f"{self._prefix}{reference.store}.{len(pieces) + ahead}" for ahead in range(count)]
            for piece in await asyncio.gather(*map(read, subjects), return_exceptions=True):
                if isinstance(piece, BaseException):
                    raise piece
                if piece is None or not piece.body:
                    raise self._missing(reference, may_arrive)
                pieces.append(piece.body)
                size += len(piece.body)
        self._missed_s.pop(reference.store, None)
        return b"".join(pieces)

    def _missing(self, reference: LargeMessage, may_arrive: bool) -> Exception:
        if not may_arrive:
            return ContentNotFound(f"{self._streams.content} has dropped the content of this {reference.type}")
        if len(self._missed_s) >= MAX_AWAITED:
            self._missed_s.clear()
        self._missed_s.setdefault(reference.store, self._bus.loop.time())
        return ContentPending(f"the content of this {reference.type} has not been copied to this site yet")

    async def _may_arrive(self, where: str) -> bool:
        """Return whether a source could still deliver the payload at a location."""
        transport, now_s = self._bus.transport, self._bus.loop.time()
        if self._streams.place is None or not isinstance(transport, DomainTransport):
            return False
        if now_s - self._missed_s.get(where, now_s) < COPY_S:
            return True
        content = await transport.stream_layout(self._streams.content)
        return content is None or any(source.lag or not source.active for source in content.sources.values())


def _address(payload: bytes) -> bytes:
    """The address of a file with these bytes."""
    builder = FileBuilder(lambda _cid, _data: None)
    builder.add(payload)
    return builder.finish().cid.to_bytes()
