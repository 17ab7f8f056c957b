"""Messages that are larger than the broker takes, on their way out. See `arrivals` for the other side.

Their bytes become content of the sender's node, and a `LargeMessage` goes in their place, to the same subject: it says
the address of the bytes, which proves them. It is signed as every message is.

A queue group rules out the alternative, to send the message in pieces: each piece would go to another member.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any, Protocol

from ..errors import AgentBusError, ContentFailed, PayloadTooLarge
from ._serialization import LargeMessage

if TYPE_CHECKING:
    from ._port import Port, RequestRoute
    from ._request_call import RequestCall
    from ._serialization import Cause

MOST = 64 << 20
"""Bytes of the largest message: what a mailbox has room for by default, and protobuf reads well."""
SLOWEST = 1 << 20
"""Bytes a second that a transfer makes at least. Requests whose time in a queue does not count take longer by that."""


class PayloadStore(Protocol):
    """Keeps the bytes of large messages for others, and fetches theirs."""

    async def add(self, kind: str, payload: bytes, subject: str) -> LargeMessage:
        """Makes the bytes of a message of type `kind` available to whoever hears `subject`. Raises `ContentFailed`."""
        ...

    async def keep(self, kind: str, payload: bytes, timeout_s: float, where: str = "") -> LargeMessage:
        """Stores the bytes of a durable event in the realm's stream of content; `where` they were before, if they are
        put back. `fetch` gets them, too.

        Raises:
            StorageFull, StorageFailed, Unauthorized.
        """
        ...

    def close(self) -> None:
        """The node ends."""
        ...

    async def given(self, timeout_s: float) -> None:
        """Returns when nobody seems to fetch what was added lately, or after that time."""
        ...

    async def fetch(self, told: LargeMessage, subject: str) -> bytes:
        """The bytes of a message that came on `subject`. Raises `ContentFailed`, `NotConnected`, `Closed`."""
        ...


class LargeMessageSender:
    """One node's.

    Args:
        carrier: keeps the bytes.
        loop: the node's event loop.
    """

    def __init__(self, carrier: PayloadStore, loop: asyncio.AbstractEventLoop) -> None:
        self._carrier = carrier
        self._loop = loop
        self._tasks: set[asyncio.Task[None]] = set()

    async def pack(self, kind: str, payload: bytes, subject: str) -> LargeMessage:
        """What to send to `subject` in place of a message. Raises `PayloadTooLarge`, `ContentFailed`."""
        check_size(kind, len(payload))
        try:
            return await self._carrier.add(kind, payload, subject)
        except OSError as error:
            raise unkept(error) from error

    async def keep(self, kind: str, payload: bytes, timeout_s: float, where: str = "") -> LargeMessage:
        """What to store in place of a durable event: see `PayloadStore.keep`."""
        check_size(kind, len(payload))
        return await self._carrier.keep(kind, payload, timeout_s, where)

    async def put(self, port: Port, subject: str, kind: str, payload: bytes, hops: int, cause: Cause | str) -> bool:
        """Sends a message that wants no answer; otherwise like `Port.put`."""
        large = await self.pack(kind, payload, subject)
        port.put_alone(subject, large, hops, cause)
        return port.bus.transport.congested

    def ask(
        self,
        port: Port,
        route: RequestRoute[Any],
        payload: bytes,
        call: RequestCall,
        timeout_s: float,
        cause: Cause | str,
    ) -> None:
        """Sends a request; otherwise like `Port.ask`. Later errors end the call. Raises `PayloadTooLarge`."""
        check_size(route.lane.type_name, len(payload))
        call.note(port.bus.deadlines)  # else nobody does: the call is not open before it is sent
        call.allow(len(payload) / SLOWEST)  # to add it to the store; as much again for the transfer
        self._begin(self._ask(port, route, payload, call, timeout_s, cause), f"{port.source}: ask {route.what}")

    async def _ask(
        self,
        port: Port,
        route: RequestRoute[Any],
        payload: bytes,
        call: RequestCall,
        timeout_s: float,
        cause: Cause | str,
    ) -> None:
        lane, began_s = route.lane, self._loop.time()
        try:
            large = await self.pack(lane.type_name, payload, lane.subject)
            if call.future.done():  # nobody waits any more
                return
            if lane.asking is None or not lane.asking.queue_ms:
                timeout_s = max(0.001, timeout_s - (self._loop.time() - began_s))
            way = port.route(lane.subject, large, route.reply, lane.hops, alone=True, to=route.to, asking=lane.asking)
            call.allow(len(payload) / SLOWEST)
            port.ask(way, large, call, timeout_s, cause)
        except AgentBusError as error:
            call.fail(error)

    def reply(self, port: Port, inbox: str, sequence: int, kind: str, payload: bytes, hops: int) -> None:
        """Answers a request; otherwise like `Port.reply`."""
        self._begin(self._reply(port, inbox, sequence, kind, payload, hops), f"{port.source}: answer with a {kind}")

    async def _reply(self, port: Port, inbox: str, sequence: int, kind: str, payload: bytes, hops: int) -> None:
        try:
            large = await self.pack(kind, payload, inbox)
        except AgentBusError as error:
            port.reply_error(inbox, sequence, error, hops)
        else:
            port.reply(inbox, sequence, large, hops)

    def _begin(self, work: Coroutine[Any, Any, None], name: str) -> None:
        task = self._loop.create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def end(self, timeout_s: float) -> None:
        """Returns when all of them were sent and fetched, or after that time."""
        until_s = self._loop.time() + timeout_s
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=timeout_s)
        await self._carrier.given(until_s - self._loop.time())

    def close(self) -> None:
        """Gives up what was not sent."""
        for task in self._tasks:
            task.cancel()
        self._carrier.close()


def unkept(error: Exception) -> ContentFailed:
    """The error of a content store that can't be used."""
    return ContentFailed(f"a message above the broker's limit needs the content store: {type(error).__name__}: {error}")


def check_size(kind: str, size: int) -> None:
    """Raises `PayloadTooLarge` for what is no message any more."""
    if size > MOST:
        raise PayloadTooLarge(
            f"{kind} of {size} bytes: a message may have {MOST}. Add the data by `content.put`, and send its "
            "address, in a field of type `agentbus.content.Blob`"
        )
