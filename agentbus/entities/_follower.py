"""Reads a stream at the pace of its reader. The transport only pushes, so a full buffer ends the subscription."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Sequence
from contextlib import closing
from functools import partial
from itertools import islice

from .._concurrency._tasks import wait_for_event
from ..transports._current_reads import read_current
from ..transports._interface import Consumption, StoredMessage, Transport
from ..transports._receive_window import receive_window

BUFFER_BYTES = 16 << 20
MESSAGE_BYTES = 500
SKIP_MESSAGES = 50_000
"""A new subscription is cheaper than reading past this many messages."""
STALL_S = 3.0
FOLLOW_S = 7.0
BATCH = 256
"""The most messages that `read_range` yields in one loop iteration."""


class PacedFollower:
    """A buffered view of the messages that match `filters`.

    Attributes:
        wake: Makes a waiting `read` return.
        expected: A message up to this sequence number is known to exist. If it does not arrive, the subscription is
            replaced, because its server may be cut off.
    """

    def __init__(self, transport: Transport, stream: str, filters: Sequence[str]) -> None:
        self._transport = transport
        self._stream = stream
        self._filters = filters  # Their owner may change them.
        self._followed = tuple(filters)
        self._time = asyncio.get_running_loop().time
        self._buffer: deque[StoredMessage] = deque()
        self._following: Consumption | None = None
        self._start = 0  # The buffer covers (start, end].
        self._end = 0
        self._bytes = 0
        self.expected = 0
        self._waiting_s: float | None = None
        self._stall_s = STALL_S  # This doubles, because a subscription may need time to check a gap with other servers.
        self._generation = 0  # A subscription whose start has timed out may still deliver.
        self._outdated = False
        self.wake = asyncio.Event()

    def restart(self) -> None:
        """Make the next `read` subscribe again, because the stream may have lost the buffered messages."""
        self._outdated = True
        self.wake.set()

    async def read(self, after: int, limit: int) -> list[StoredMessage]:
        """Return the next messages after a sequence number, or none after a wait. Raises as `Transport.follow` does."""
        if self._followed != tuple(self._filters):
            self._followed = tuple(self._filters)
            self.close()
        if self._outdated or after < self._start or after > self._end + SKIP_MESSAGES or self._stalled(after):
            self.close()
        while self._buffer and self._buffer[0].sequence <= after:
            self._bytes -= MESSAGE_BYTES + len(self._buffer.popleft().body)
        self._start = after
        self._end = max(self._end, after)
        if self._following is None and self._bytes < BUFFER_BYTES // 4:
            self._generation += 1
            receive = partial(self._receive, self._generation)
            self._following = await self._transport.follow(
                self._stream, self._followed, receive, after=self._end, timeout_s=FOLLOW_S
            )
        if self._buffer:
            self._stall_s = STALL_S
            await asyncio.sleep(0)
        else:
            await wait_for_event(self.wake, STALL_S)
        self.wake.clear()
        return (
            list(islice(self._buffer, limit)) if self._followed == tuple(self._filters) and not self._outdated else []
        )

    def _stalled(self, after: int) -> bool:
        if max(after, self._end) >= self.expected or self._buffer:
            self._waiting_s = None
        elif self._waiting_s is None:
            self._waiting_s = self._time()
        elif self._time() - self._waiting_s >= self._stall_s + receive_window(self._transport).lag_s():
            self._stall_s = min(2 * self._stall_s, 8 * STALL_S)
            return True
        return False

    def _receive(self, generation: int, message: StoredMessage) -> None:
        if generation == self._generation and message.sequence > self._end:
            self._buffer.append(message)
            self._end = message.sequence
            self._bytes += MESSAGE_BYTES + len(message.body)
            self.wake.set()
            if self._bytes >= BUFFER_BYTES:
                self._pause()

    def _pause(self) -> None:
        if self._following is not None:
            self._following.stop()
            self._following = None

    def close(self) -> None:
        """End the subscription and empty the buffer. A later `read` starts again."""
        self._pause()
        self._generation += 1
        self._buffer.clear()
        self._outdated = False
        self._start = 0
        self._end = 0
        self._bytes = 0
        self._waiting_s = None


def last_sequence(messages: Sequence[StoredMessage | None]) -> int:
    """Return the highest sequence number in the result of `read_current`, or 0."""
    return max((each.sequence for each in messages if each is not None), default=0)


async def read_range(
    transport: Transport, stream: str, filters: Sequence[str], after: int, end: int
) -> AsyncGenerator[StoredMessage]:
    """Yield the matching messages after a sequence number, at least up to the existing message `end`."""
    with closing(PacedFollower(transport, stream, filters)) as follower:
        while after < end:
            if not (messages := await follower.read(after, BATCH)):
                # This read reports an outage. Otherwise the subscription is slow, or messages have been removed.
                end = min(end, last_sequence((await read_current(transport, stream, filters)).messages))
                follower.expected = end
            for message in messages:
                after = message.sequence
                yield message
