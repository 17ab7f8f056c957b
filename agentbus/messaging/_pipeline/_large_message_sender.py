"""Sends messages above the broker's limit. `_large_message_receiver` is the receiving side.

The payload goes into the sender's content store, and a `LargeMessage` reference is sent to the same subject instead.
The reference holds the payload's content address, against which the receiver verifies the bytes. It is signed like any
other message.

Splitting the message into pieces would not work, because a queue group would give each piece to a different member.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

from ..._concurrency._tasks import OwnedTasks, cancel
from ..._support._message_limits import MAX_MESSAGE_BYTES
from ...errors import ContentFailed, PayloadTooLarge
from .._encoding._serialization import LargeMessage


class PayloadStore(Protocol):
    """Stores the payloads of this node's large messages, and fetches the payloads of other nodes."""

    async def add(self, kind: str, payload: bytes, subject: str) -> LargeMessage:
        """Make the payload of a message of type `kind` available to the subscribers of `subject`. Raises
        `ContentFailed`."""
        ...

    async def keep(self, kind: str, payload: bytes, timeout_s: float, where: str = "", hops: int = 0) -> LargeMessage:
        """Store the payload of a durable event in the realm's content stream, where `fetch` also finds it.

        `where` is the earlier location of a payload that is being restored. `hops` is that of the event.

        Raises:
            StorageFull, StorageFailed, Unauthorized.
        """
        ...

    def close(self) -> None:
        """Called when the node stops."""
        ...

    async def given(self, timeout_s: float) -> None:
        """Wait until no receiver seems to be fetching recent payloads, for at most `timeout_s`."""
        ...

    async def fetch(self, reference: LargeMessage, subject: str) -> bytes:
        """Return the payload of a message that arrived on `subject`. Raises `ContentFailed`, `NotConnected`,
        `Closed`."""
        ...


class LargeMessageSender:
    """Replaces a node's large payloads by references, and owns the tasks that send them.

    Attributes:
        observers: Called with each new reference and its payload. An audit log adds and removes its function.
    """

    def __init__(self, carrier: PayloadStore, loop: asyncio.AbstractEventLoop) -> None:
        self.observers: list[Callable[[LargeMessage, bytes], None]] = []
        self._carrier = carrier
        self._loop = loop
        self._tasks = OwnedTasks()

    async def pack(self, kind: str, payload: bytes, subject: str, declaration: bytes = b"") -> LargeMessage:
        """Store a payload, and return the reference to send to `subject`. Raises `PayloadTooLarge`, `ContentFailed`."""
        check_size(kind, len(payload))
        try:
            reference = await self._carrier.add(kind, payload, subject)
        except OSError as error:
            raise unkept(error) from error
        reference.declaration = declaration
        return self._observed(reference, payload)

    async def keep(self, kind: str, payload: bytes, timeout_s: float, where: str = "", hops: int = 0) -> LargeMessage:
        """Store a durable event's payload, and return the reference to publish; see `PayloadStore.keep`."""
        check_size(kind, len(payload))
        return self._observed(await self._carrier.keep(kind, payload, timeout_s, where, hops), payload)

    def _observed(self, reference: LargeMessage, payload: bytes) -> LargeMessage:
        for observer in self.observers:
            observer(reference, payload)
        return reference

    def start(self, work: Coroutine[Any, Any, None], name: str) -> None:
        """Send a message in a background task, which `end` waits for and `close` cancels."""
        self._tasks.spawn(work, name)

    async def end(self, timeout_s: float) -> None:
        """Wait until all large messages have been sent and fetched, for at most `timeout_s`."""
        until_s = self._loop.time() + timeout_s
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=timeout_s)
        await self._carrier.given(until_s - self._loop.time())

    def close(self) -> None:
        """Cancel the messages that have not been sent."""
        cancel(*self._tasks)
        self._carrier.close()


def unkept(error: Exception) -> ContentFailed:
    """Return the error for a content store that cannot be used."""
    return ContentFailed(f"a message above the broker's limit needs the content store: {type(error).__name__}: {error}")


def check_size(kind: str, size: int) -> None:
    """Raise `PayloadTooLarge` if `size` exceeds the limit for large messages."""
    if size > MAX_MESSAGE_BYTES:
        raise PayloadTooLarge(
            f"{kind} of {size} bytes exceeds the limit of {MAX_MESSAGE_BYTES}. Store the data with `content.put`, "
            "and send its address in a field of type `agentbus.content.Blob`."
        )
