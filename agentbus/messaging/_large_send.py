"""Messages that are larger than the broker takes, on their way out. See `arrivals` for the other side.

Their bytes become content of the sender's node, and a `LargeMessage` goes in their place, to the same subject: it says
the address of the bytes, which proves them. It is signed as every message is.

A queue group rules out the alternative, to send the message in pieces: each piece would go to another member.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, Protocol

from ..errors import ContentFailed, PayloadTooLarge
from ._serialization import LargeMessage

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

    def start(self, work: Coroutine[Any, Any, None], name: str) -> None:
        """Send a message in a background task, which `end` waits for and `close` cancels."""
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
