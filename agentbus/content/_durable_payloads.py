"""The content of durable events that are larger than the broker takes, in the realm's stream of content.

Pieces are stored before their event, on ``{realm}.content.{node}.{epoch}-{number}.{piece}``, and live a little longer:
see `messaging._durable_streams`. So an event needs neither its publisher's disk nor its publisher.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from ..errors import AgentBusError, ContentInvalid, ContentNotFound, StorageFull, Unauthorized
from ..messaging._bus import Bus
from ..messaging._durable_streams import DurableStreams
from ..messaging._serialization import LargeMessage
from ..transports._interface import Restricted
from ._file_dag import FileBuilder

HEAD = 1024
"""Bytes that headers take beside a piece, at most."""
AT_ONCE = 8
"""Pieces that are on their way at once."""


class DurablePayloadStore:
    """One node's access to it.

    Args:
        bus: the node's.
        streams: the realm's.
    """

    def __init__(self, bus: Bus, streams: DurableStreams) -> None:
        self._bus = bus
        self._streams = streams
        self._prefix = f"{bus.subjects.realm}.content."

    async def add(self, kind: str, payload: bytes, timeout_s: float, where: str = "") -> LargeMessage:
        """Stores the bytes of a message.

        Args:
            timeout_s: the longest wait for each piece.
            where: the place that they had before; by default a new one.

        Raises:
            StorageFull: there is no room; nothing is left behind.
            StorageFailed, NotConnected.
            Unauthorized: the realm is older than large events.
        """
        bus = self._bus
        where = where or f"{bus.node}.{bus.epoch:x}-{bus.take_numbers(1)}"
        size = max(bus.transport.max_payload - HEAD, bus.transport.max_payload // 2)
        pieces = [payload[at : at + size] for at in range(0, len(payload), size)]
        root = await asyncio.to_thread(_address, payload)
        try:
            await self._streams.ensure_content()
            try:
                await self._store(where, pieces, timeout_s)
            except StorageFull:
                if not await self._made_room():
                    raise
                await self._store(where, pieces, timeout_s)
        except StorageFull as error:
            await self._remove(where)
            raise StorageFull(
                f"{kind} of {len(payload)} bytes was not published, as {self._streams.content} has no room for it: "
                "raise max_bytes of that stream, or publish an address of `content.put`"
            ) from error
        except Unauthorized as error:
            raise Unauthorized(
                f"{kind} of {len(payload)} bytes was not published: {error}: the realm is older than events of this "
                "size. Its operator runs `agentbus realm push`"
            ) from error
        return LargeMessage(root=root, size=len(payload), type=kind, store=where)

    async def _store(self, where: str, pieces: list[bytes], timeout_s: float) -> None:
        store, marks = self._bus.transport.store, f"{where}:{self._bus.take_numbers(1)}"
        for start in range(0, len(pieces), AT_ONCE):
            some = enumerate(pieces[start : start + AT_ONCE], start)
            stored = [
                store(f"{self._prefix}{where}.{number}", piece, message_id=f"{marks}:{number}", timeout_s=timeout_s)
                for number, piece in some
            ]
            outcomes = await asyncio.gather(*stored, return_exceptions=True)
            for outcome in outcomes:
                if isinstance(outcome, BaseException):
                    raise outcome

    @property
    def _may_purge(self) -> bool:
        transport = self._bus.transport
        return not isinstance(transport, Restricted) or transport.makes_streams

    async def _made_room(self) -> bool:
        """Removes the content of events that are gone, if this node may. Returns whether there was any."""
        if self._may_purge:
            with suppress(AgentBusError):
                return await self._streams.drop_content() > 0
        return False

    async def _remove(self, where: str) -> None:
        """Removes what was stored of a message, if this node may. Else its age does."""
        if self._may_purge:
            with suppress(AgentBusError):
                await self._bus.transport.purge(self._streams.content, f"{self._prefix}{where}.*")

    async def fetch(self, told: LargeMessage) -> bytes:
        """The bytes of a message.

        Raises:
            ContentNotFound: the stream has dropped them.
            ContentInvalid: they are not what the message said.
            StorageFailed, NotConnected, Unauthorized.
        """
        pieces: list[bytes] = []
        size = 0
        while size < told.size:
            subject = f"{self._prefix}{told.store}.{len(pieces)}"
            piece = await self._bus.transport.after(self._streams.content, subject, 0)
            if piece is None or not piece.body:
                raise ContentNotFound(f"{self._streams.content} has dropped the content of this {told.type}")
            pieces.append(piece.body)
            size += len(piece.body)
        payload = b"".join(pieces)
        if size != told.size or await asyncio.to_thread(_address, payload) != told.root:
            raise ContentInvalid(f"the content of this {told.type} was replaced by something else")
        return payload


def _address(payload: bytes) -> bytes:
    """The address of a file with these bytes."""
    builder = FileBuilder(lambda _cid, _data: None)
    builder.add(payload)
    return builder.finish().cid.to_bytes()
