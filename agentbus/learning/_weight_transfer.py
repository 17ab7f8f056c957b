"""Bytes that are too large for a message: whoever wants them fetches them from memory to memory, in pieces.

The framework would carry large messages, too, but as content: it hashes them on both sides and writes them to the disk,
which takes longer than the way itself.

The fetching node names a subject that only the two nodes know, and says up to which byte it is ready to take. The
pieces come there without an envelope, one after the other: a broker keeps the order of one connection. If some are
lost, the node asks for the rest on another subject.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable
from contextlib import suppress
from hashlib import sha256
from typing import TYPE_CHECKING, NamedTuple

from ..errors import AgentBusError, DeadlineExceeded, NoResponders, Refused
from ..messaging._serialization import full_name
from ._codec import Freight, FreightRequest
from ._weights import room

if TYPE_CHECKING:
    from ..messaging._bus import Bus
    from ..messaging._inbound_message import Inbound
    from ..messaging._port import Port
    from ..transports._interface import Headers

PIECE = 512 << 10
"""Bytes of a piece; what is not larger goes in one message."""
ROOM = 16 << 20
"""Bytes on their way to one node: a server closes a connection for which 64 MiB wait."""
SILENT_S = 1.0
"""Seconds without a piece after which the rest is asked for again."""
GONE_S = 5.0
"""Seconds without a piece after which the sender counts as gone."""


class _SendWindow(NamedTuple):
    """How far a node has sent something to a subject, and how far it may."""

    at: int
    until: int


class WeightServer:
    """What one node has for others, and what it fetches: ``bus.shared(Depot)``."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._goods: dict[str, memoryview] = {}
        self._ways: dict[str, _SendWindow] = {}
        self._fetching = 0
        bus.hear(full_name(FreightRequest), self._asked)

    # -- giving ----------------------------------------------------------------------------------------------------

    def offer(self, data: memoryview) -> Freight:
        """Keeps some bytes for those who get the returned message, until `withdraw`."""
        token = secrets.token_hex(12)
        self._goods[token] = data
        digest = sha256(data).digest() if self._bus.guard is not None else b""  # the pieces are not signed
        return Freight(inbox=self._bus.inbox, token=token, size=len(data), sha256=digest)

    def withdraw(self, freight: Freight) -> None:
        """Gives it to nobody any more."""
        self._goods.pop(freight.token, None)

    def _asked(self, inbound: Inbound) -> None:
        for payload in inbound.frame.payloads:
            request = FreightRequest.FromString(payload)
            if not self._bus.subjects.is_inbox(request.subject) or request.token not in self._goods:
                continue
            way = self._ways.get(request.subject)
            self._ways[request.subject] = _SendWindow(request.at if way is None else way.at, request.until)
            if way is None:
                work = self._send(request.subject, request.token)
                self._bus.loop.create_task(work, name=f"{self._bus.node}: send weights")

    async def _send(self, subject: str, token: str) -> None:
        """Sends as far as the other node is ready."""
        transport = self._bus.transport
        with suppress(AgentBusError):  # the link is lost: the other node will ask again
            while (data := self._goods.get(token)) is not None:
                at, until = self._ways[subject]
                if at >= min(until, len(data)):
                    break
                if transport.congested:
                    await transport.writable()
                end = min(at + PIECE, at + transport.max_payload, until, len(data))
                transport.send(subject, bytes(data[at:end]))
                self._ways[subject] = self._ways[subject]._replace(at=end)
                await asyncio.sleep(0)  # what is sent by itself in a turn is written without a copy
        del self._ways[subject]

    # -- fetching --------------------------------------------------------------------------------------------------

    async def fetch(self, freight: Freight, port: Port, moved: Callable[[], None] = lambda: None) -> memoryview:
        """What another node offers. Cancel it to give up.

        Args:
            port: in whose name it is asked for.
            moved: called when a piece has come.

        Raises:
            NoResponders, DeadlineExceeded: the other node has gone, or withdrawn it.
            Refused: it is not what was promised.
        """
        try:
            data = room(freight.size)
        except (MemoryError, OverflowError, ValueError):
            raise Refused(f"{freight.size} bytes are too much for this machine") from None
        done = 0
        silent_s = 0.0
        self._fetching += 1
        try:
            while done < len(data):
                came = await self._fetch(freight, port, data, done, moved)
                silent_s = SILENT_S if came > done else silent_s + SILENT_S
                done = came
                if silent_s >= GONE_S:
                    raise DeadlineExceeded(f"weights of {freight.size:,} bytes stopped coming after {done:,}")
        finally:
            self._fetching -= 1
        if freight.sha256 and sha256(data).digest() != freight.sha256:
            raise Refused("the weights that came are not those that were promised")
        return data

    async def _fetch(self, freight: Freight, port: Port, data: memoryview, done: int, moved: Callable[[], None]) -> int:
        """Fetches from byte `done` on, until all is there or no piece comes. Returns how far it came."""
        subject = f"{self._bus.inbox}.{secrets.token_hex(12)}"
        asked, gone, news = done, False, asyncio.Event()

        def take(_: str, piece: bytes, __: str, ___: Headers | None) -> None:
            nonlocal done
            if done + len(piece) <= asked:
                data[done : done + len(piece)] = piece
                done += len(piece)
                moved()
            news.set()

        def nobody() -> None:
            nonlocal gone
            gone = True
            news.set()

        subscription = self._bus.transport.subscribe(subject, take)
        try:
            while done < len(data):
                ahead = max(PIECE, ROOM // self._fetching)
                if asked < len(data) and asked - done <= ahead // 2:
                    until = min(done + ahead, len(data))
                    request = FreightRequest(token=freight.token, subject=subject, at=asked, until=until)
                    with suppress(AgentBusError):  # there is no link now
                        port.notify(freight.inbox, request, nobody)
                    asked = until
                try:
                    async with asyncio.timeout(SILENT_S):
                        await news.wait()
                except TimeoutError:
                    break
                news.clear()
                if gone:
                    raise NoResponders("the node that has the weights is gone")
        finally:
            subscription.unsubscribe()
        return done
