"""Streams the changes of a store through a bounded buffer.

Invariants: revisions increase unless the broker is restored from a backup, and each revision that the stream keeps is
returned once. When the buffer is full, the watch pauses until the buffer has been read, and then resumes. With a
history of one revision, the stream does not keep replaced values, so a slow watch returns fewer and newer values.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Protocol, Self, runtime_checkable

from ..errors import Conflict, Unauthorized
from ..observability._loggers import get_logger
from ..transports._current_reads import read_current
from ..transports._interface import Consumption, Inspecting, StoredMessage, Transport
from ._revisions import NEVER_RESTORED, Revisions
from ._store_interface import Entry

MOST = 4096
"""Maximum number of buffered changes."""


class Watch:
    """The changes of the keys that match a pattern. Create it with `Bucket.watch`.

    It is an async context manager, and an async iterator that never ends.

    A watch buffers up to 4,096 changes. It does not report values that have expired (`ttl_s`) or were purged, so delete
    a value explicitly if watchers must notice.
    """

    def __init__(
        self,
        transport: Transport,
        stream: str,
        subject: str,
        spell: Callable[[StoredMessage], Entry],
        after: int | None,
        timeout_s: float,
        *,
        most: int = MOST,
        revisions: Revisions = NEVER_RESTORED,
    ) -> None:
        self._transport = transport
        self._stream = stream
        self._subject = subject
        self._spell = spell
        self._revisions = revisions
        self._after = after  # a revision
        self._timeout_s = timeout_s
        self._most = most
        self._waiting: deque[Entry] = deque()
        self._came = asyncio.Event()
        self._consumption: Consumption | None = None
        self._full = False

    @property
    def revision(self) -> int | None:
        """The revision of the last change that has arrived from the broker, or None.

        To resume later, read all buffered changes, and pass it as `after`.
        """
        return self._after

    async def __aenter__(self) -> Self:
        """Start watching. Raises `StorageFailed`, and `Conflict` if a restore has lost the revision `after`."""
        await self._begin(is_entering=True)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._pause()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Entry:
        """Wait for the next change, without a timeout.

        Raises `StorageFailed` if the watch cannot resume after its buffer was full. The next call tries again.
        """
        while not self._waiting:
            if self._consumption is None:
                await self._begin()
            self._came.clear()
            if not self._waiting:
                await self._came.wait()
        return self._waiting.popleft()

    async def next(self, *, timeout_s: float) -> Entry | None:
        """Return the next change, or None after `timeout_s` seconds.

        A full buffer pauses the watch. If it cannot resume, this method and iteration raise `StorageFailed`.
        """
        try:
            async with asyncio.timeout(timeout_s):
                return await anext(self)
        except TimeoutError:
            return None

    async def _begin(self, *, is_entering: bool = False) -> None:
        after = self._after
        await self._follow()  # This must run first, because it recreates the stream if the broker has lost it.
        try:
            if after and await self._is_lost(after):
                if is_entering:
                    self._after = after
                    self._waiting.clear()
                    raise Conflict(
                        f"{self._stream} has no revision {after}, so it was probably restored from a backup. Discard "
                        "what you have derived from its changes, and watch it without after=."
                    )
                get_logger("agentbus.storage").error(
                    "the revision of a resumed watch is missing, so the bucket was probably restored from a backup",
                    stream=self._stream,
                    revision=after,
                    effect="the watch delivers the current values again",
                )
                self._after = None
                await self._follow()
        except BaseException:
            self._pause()
            raise

    async def _is_lost(self, revision: int) -> bool:
        """Return whether the bucket has skipped a revision, or has not reached it.

        A former leader can return a stale state, so a second read confirms that the revision is missing.
        """
        sequence = self._revisions.sequence(revision)
        if not isinstance(self._transport, Inspecting):
            return False
        try:
            if (await self._transport.stream_state(self._stream, timeout_s=self._timeout_s)).last >= sequence:
                return False
            return (await read_current(self._transport, self._stream)).state.last < sequence
        except Unauthorized:
            return False

    async def _follow(self) -> None:
        self._pause()
        self._full = False
        after = self._after and self._revisions.sequence(self._after)
        self._consumption = await self._consume(after)
        if self._full:  # the buffer filled up before `follow` returned
            self._pause()

    async def _consume(self, after: int | None) -> Consumption:
        return await self._transport.follow(
            self._stream, (self._subject,), self._take, after=after, timeout_s=self._timeout_s
        )

    def _take(self, message: StoredMessage) -> None:
        if self._full or len(self._waiting) >= self._most:
            self._full = True
            self._pause()
            return
        self._after = self._revisions.of(message.sequence)
        self._waiting.append(self._spell(message))
        self._came.set()

    def _pause(self) -> None:
        if self._consumption is not None:
            self._consumption.stop()
            self._consumption = None


@runtime_checkable
class _HeaderFollowing(Protocol):
    """A transport whose broker can leave out the bodies of the messages that `Transport.follow` delivers."""

    async def _follow_parts(
        self,
        stream: str,
        filters: Sequence[str],
        receiver: Callable[[StoredMessage], None],
        *,
        after: int | None,
        timeout_s: float,
        headers_only: bool,
    ) -> Consumption: ...


class KeyWatch(Watch):
    """A `Watch` for a reader that needs no values, so that they need not be downloaded. They may be empty."""

    async def _consume(self, after: int | None) -> Consumption:
        if not isinstance(transport := self._transport, _HeaderFollowing):
            return await super()._consume(after)
        return await transport._follow_parts(  # pyright: ignore[reportPrivateUsage]
            self._stream, (self._subject,), self._take, after=after, timeout_s=self._timeout_s, headers_only=True
        )
