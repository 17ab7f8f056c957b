"""One connection to a NATS server, from handshake to loss. A link that is lost is never repaired: it is replaced.

nats-py connects it (INFO, TLS, credentials, CONNECT); then the link takes the socket over and reads and writes by
itself, without nats-py's tasks and queues. So there is no read task that an exception could end in silence.

Invariants:

* No credentials leave before TLS is up where TLS is asked for.
* Messages are written in order, together at the end of a turn of the event loop, or when they have 256 KiB. The first
  message of a turn is written at once, unless the turn before had several, or `hold` has announced more. This saves a
  single message the time of a turn, and many messages a system call each (64 requests at once: a fifth of the rate).
* Input is read in slices of a millisecond, and the answers to a slice are written before the next is read. So the other
  side can work on the first messages of a burst while this one reads the rest. If other tasks keep the link waiting, it
  reads for as long as it waited, so it gets half of the time of a busy event loop.
* A server that has been silent for two pings, one second apart, ends the link within 3 seconds. A turn of our own
  loop that came late is not counted as the server's silence, nor is a line that still takes what we send: on a slow one
  a ping waits behind it.
* `Owner.link_lost` is called once, synchronously, whatever the end was, except after `close` and `abandon`; if the
  connection was lost, after all that had come by it.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections import deque
from collections.abc import Callable
from math import inf
from time import monotonic
from typing import Any, Protocol
from weakref import WeakSet

from ...errors import NotConnected, PayloadTooLarge
from ._protocol import PING, PONG, Interest, Reader, View, WireError

PING_INTERVAL_S = 1.0
SILENT_PINGS = 2
LATE_S = 0.4
"""Seconds by which our own loop may be late before a silent interval is forgiven."""
BUSY = 100
"""Messages between two ticks from which on there are further pings, so that few are unconfirmed when a link is lost."""
BUSY_PINGS = 19
"""How many."""
UNANSWERED_S = 10.0
"""Seconds without an answer to a ping, and without any other sign of the server, that end a link whose loop is late."""
BACKLOG = 4096
"""Bytes that wait for the line, more than pings: as long as they become fewer, it works."""
SLICE_S = 0.001
"""Seconds for which a link reads without a pause."""
TURN_BYTES = 256 * 1024
HIGH_WATER = 1 << 20
LOW_WATER = 256 * 1024
WRITE_LIMIT = 64 << 20
"""Bytes that may wait for the socket; more is refused with `NotConnected`."""


class Owner(Protocol):
    """The owner of a link."""

    def link_lost(self, link: Link, reason: str) -> None:
        """The link is gone for good."""
        ...

    def server_error(self, text: str) -> None:
        """The server complained. If it closes the connection too, `link_lost` follows."""
        ...

    def receiver_failed(self, interest: Interest, error: Exception) -> None:
        """A receiver raised."""
        ...


_open: WeakSet[Link] = WeakSet()


def _forked() -> None:
    for link in list(_open):
        link.leave_to_parent()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forked)


MUCH = 4 << 20
SLOW = (
    "much was on its way here, so this is most likely a slow consumer, for whom more than max_pending (64 MB) waited: "
    "do not block the event loop in handlers, or raise max_pending in the server's configuration"
)
"""Why a server closes a connection that had read `MUCH` bytes in the seconds before. It does not say so itself."""


class Link(asyncio.Protocol):
    """A connection that is up.

    Attributes:
        where: ``host:port``.
        info: the latest information from the server.
        alive: false once it is lost.
        congested: whether more than 1 MiB waits for the socket, until it is below 256 KiB again.
        rtt_s: seconds, of the latest ping; 0.0 before the first.
        written: bytes handed to the socket.
        sent: returns how many messages were sent so far.
        confirmed: how many of them the server has read: those before a ping that it has answered.
    """

    def __init__(self, where: str, info: dict[str, Any], interests: View, owner: Owner) -> None:
        self.where = where
        self.info = info
        self.alive = True
        self.congested = False
        self.rtt_s = 0.0
        self.written = 0
        self.sent: Callable[[], int] = int
        self.confirmed = 0
        self.reader = Reader(interests, self, monotonic)
        self._owner = owner
        self._loop = asyncio.get_running_loop()
        self._room = asyncio.Event()
        self._room.set()
        self._gone: asyncio.Future[None] = self._loop.create_future()
        self._pings: deque[tuple[asyncio.Future[None], float, int]] = deque()
        self._sent_before = 0  # at the last tick
        self._turn: list[bytes] = []
        self._turn_size = 0
        self._back: list[bytes] | None = None
        self._in_turn = False
        self._crowded = False
        self._held = False
        self._heard = True
        self._heard_s = self._loop.time()
        self._read_before = 0  # bytes, at the last tick
        self._unsent = self._left = 0  # bytes that waited for the line at the last tick, and that had left by it
        self._next_slice: asyncio.Handle | None = None
        self._paused_s = 0.0
        self._silent = 0
        self._error = ""
        self._quiet = False
        self._wire: asyncio.Transport | None = None
        self._due = self._loop.time() + PING_INTERVAL_S
        self._timer = self._loop.call_at(self._due, self._tick)
        self._confirming: asyncio.TimerHandle | None = None

    def take_over(self, wire: asyncio.Transport, early: bytes) -> None:
        """Becomes the protocol of a connected socket; `early` are bytes that were read from it already."""
        self._wire = wire
        _open.add(self)
        wire.set_protocol(self)
        wire.set_write_buffer_limits(high=HIGH_WATER, low=LOW_WATER)
        if early:
            self.data_received(early)
        if not wire.is_reading():
            wire.resume_reading()

    # writing

    def post(self, data: bytes) -> None:
        """Writes whole protocol lines."""
        if not self._in_turn:
            self._in_turn = True
            self._loop.call_soon(self._end_turn)
            if not self._crowded:
                self._write(data)
                return
        self._turn.append(data)
        self._turn_size += len(data)
        if self._turn_size > TURN_BYTES:
            self._flush()

    def hold(self) -> None:
        """Lets all messages of this turn wait for its end, also the first."""
        if not self._in_turn:
            self._in_turn = self._held = True
            self._loop.call_soon(self._end_turn)

    def _end_turn(self) -> None:
        self._in_turn = False
        waiting = len(self._turn)
        if waiting:
            self._flush()
        if not self._held:
            self._crowded = waiting > self._crowded
        self._held = False

    def _flush(self) -> None:
        data = b"".join(self._turn)
        self._turn.clear()
        self._turn_size = 0
        self._write(data)

    def _write(self, data: bytes) -> None:
        wire = self._wire
        if wire is None or not self.alive:
            return
        if self._back is not None:
            self._back.append(data)
            return
        wire.write(data)
        self.written += len(data)

    def hold_back(self) -> None:
        """Writes nothing until `let_go`."""
        self._back = []

    def let_go(self) -> None:
        """Writes the waiting messages, in order."""
        back, self._back = self._back, None
        if back:
            self._write(b"".join(back))

    def check_room(self) -> None:
        """Raises `NotConnected` when so much waits for the socket that only control lines are accepted."""
        if self._wire is not None and self._wire.get_write_buffer_size() > WRITE_LIMIT:
            raise NotConnected(f"{WRITE_LIMIT} bytes wait for {self.where}: await writable() before sending more")

    async def writable(self, timeout_s: float) -> None:
        """Waits until `congested` is false. Raises `NotConnected`: lost, or the time is over."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._room.wait()
        except TimeoutError:
            raise NotConnected(f"{self.where} took too little in {timeout_s} s: send less, or wait longer") from None
        if not self.alive:
            raise NotConnected(f"the link to {self.where} was lost: {self._error}")

    def ping(self) -> asyncio.Future[None]:
        """Done when the server has answered a PING sent now. Ends with `NotConnected` when the link is lost."""
        answered: asyncio.Future[None] = self._loop.create_future()
        answered.add_done_callback(_retrieve)
        if not self.alive:
            answered.set_exception(NotConnected(f"the link to {self.where} was lost: {self._error}"))
            return answered
        self._pings.append((answered, self._loop.time(), self.sent()))
        self.post(PING)
        return answered

    # the watchdog

    def _tick(self) -> None:
        now = self._loop.time()
        late = now - self._due
        self._due = now + PING_INTERVAL_S
        self._timer = self._loop.call_at(self._due, self._tick)
        # The server is there if it has sent something, or if it has taken some of the bytes that waited for it.
        unsent = self._waiting()
        takes_more = self._unsent > BACKLOG and self.written - unsent > self._left
        self._unsent, self._left = unsent, self.written - unsent
        self._read_before = self.reader.octets
        if self._heard or takes_more:
            self._heard = False
            self._heard_s = now
            self._silent = 0
        elif late < LATE_S:  # else its answer may have come, and was not read in time
            self._silent += 1
        if self._silent >= SILENT_PINGS:
            self.lose(f"no answer to {SILENT_PINGS} pings in {SILENT_PINGS * PING_INTERVAL_S:g} s")
        elif self._pings and now - max(self._pings[0][1], self._heard_s) - late > UNANSWERED_S:
            self.lose(f"no answer to a ping in {UNANSWERED_S:g} s")
        else:
            self.ping()
            before, self._sent_before = self._sent_before, self.sent()
            if self._sent_before - before >= BUSY:
                self._confirm_soon(BUSY_PINGS)

    def _confirm_soon(self, pings: int) -> None:
        """Sends so many further pings before the next tick."""

        def confirm() -> None:
            if self.alive:
                self.ping()
                if pings > 1:
                    self._confirm_soon(pings - 1)

        self._confirming = self._loop.call_later(PING_INTERVAL_S / (BUSY_PINGS + 1), confirm)

    def _waiting(self) -> int:
        """Bytes that were written and wait here, or for the server's machine to confirm them."""
        if self._wire is None:
            return 0
        waiting = self._wire.get_write_buffer_size()
        connection = self._wire.get_extra_info("socket")
        if waiting or connection is None or sys.platform != "linux":
            return waiting
        from fcntl import ioctl
        from termios import TIOCOUTQ

        return int.from_bytes(ioctl(connection.fileno(), TIOCOUTQ, bytes(4)), sys.byteorder)

    # asyncio.Protocol

    def data_received(self, data: bytes) -> None:
        self._read(data, monotonic() + SLICE_S)

    def _read(self, data: bytes, until_s: float) -> None:
        """Reads a slice. The rest waits for the next one, and so does the socket."""
        self._heard = True
        try:
            left = self.reader.feed(data, until_s)
        except WireError as error:
            self.lose(f"not understood: {error}")
            return
        except Exception as error:
            self.lose(f"reading failed: {type(error).__name__}: {error}")
            return
        if left and self.alive and self._next_slice is None:
            assert self._wire is not None
            self._wire.pause_reading()
            self._paused_s = monotonic()
            self._next_slice = self._loop.call_soon(self._read_on)

    def _read_on(self) -> None:
        """Reads the next slice. The answers to the last one were posted in this turn."""
        if self._turn:
            self._flush()
        self._next_slice = None
        now = monotonic()
        self._read(b"", now + max(SLICE_S, now - self._paused_s))
        if self._next_slice is None and self.alive and self._wire is not None:
            self._wire.resume_reading()

    def eof_received(self) -> bool:
        return False

    def pause_writing(self) -> None:
        self.congested = True
        self._room.clear()

    def resume_writing(self) -> None:
        self.congested = False
        self._room.set()

    def connection_lost(self, exc: Exception | None) -> None:
        if not self._gone.done():
            self._gone.set_result(None)
        if self._next_slice is not None:  # messages came before the loss, and were not read yet
            self.hold_back()  # there is nothing left to write to
            self._read(b"", inf)
        much = self.reader.octets - self._read_before > MUCH
        why = f"{type(exc).__name__}: {exc}" if exc else "the server closed the connection"
        self.lose(f"{why}; {SLOW}" if much else why)

    # Events of the reader

    def ping_received(self) -> None:
        self.post(PONG)

    def pong_received(self) -> None:
        if not self._pings:
            return
        answered, asked_s, sent = self._pings.popleft()
        self.confirmed = max(self.confirmed, sent)
        self.rtt_s = self._loop.time() - asked_s
        if not answered.done():
            answered.set_result(None)

    def info_received(self, body: bytes) -> None:
        try:
            self.info.update(json.loads(body))
        except (ValueError, TypeError) as error:
            raise WireError("INFO that is not a JSON object") from error

    def error_received(self, text: str) -> None:
        self._error = text
        self._owner.server_error(text)

    def receiver_failed(self, interest: Interest, error: Exception) -> None:
        self._owner.receiver_failed(interest, error)

    # the end

    def lose(self, reason: str) -> None:
        """Ends the link now; nothing more is written. A second call does nothing."""
        if not self.alive:
            return
        self._error = f"{self._error}; {reason}" if self._error else reason
        quiet = self._quiet
        self.abandon()
        if not quiet:
            self._owner.link_lost(self, self._error)

    def abandon(self) -> None:
        """Ends the link now, without telling the owner."""
        self.alive = False
        _open.discard(self)
        self._quiet = True
        self._timer.cancel()
        if self._confirming is not None:
            self._confirming.cancel()
        if self._next_slice is not None:
            self._next_slice.cancel()
            self._next_slice = None
        self._turn.clear()
        self._turn_size = 0
        self.congested = False
        self._room.set()
        while self._pings:
            answered, *_ = self._pings.popleft()
            if not answered.done():
                answered.set_exception(NotConnected(f"the link to {self.where} was lost: {self._error}"))
        if self._wire is not None:
            self._wire.abort()

    def leave_to_parent(self) -> None:
        """In a process that was forked: lets go of the connection, which goes on in the process that opened it. While
        this one held it, the server would take that for alive."""
        self.alive = False
        connection = self._wire.get_extra_info("socket") if self._wire is not None else None
        if connection is not None and connection.fileno() >= 0:
            nothing = os.open(os.devnull, os.O_RDWR)
            os.dup2(nothing, connection.fileno())  # the number stays taken: others here hold it, too
            os.close(nothing)

    async def close(self, timeout_s: float) -> None:
        """Writes pending messages and closes, in `timeout_s` at most. The owner is not notified."""
        self._quiet = True
        try:
            async with asyncio.timeout(timeout_s):
                await self.ping()
                if self._wire is not None:
                    self._wire.close()
                    await self._gone
        except (TimeoutError, NotConnected):
            pass
        finally:
            self.abandon()
        if self._wire is not None and not self._gone.done():
            await asyncio.wait((self._gone,), timeout=0.1)


def _retrieve(answered: asyncio.Future[None]) -> None:
    """Marks the error of a ping as seen, because not every caller waits for the answer."""
    if not answered.cancelled():
        answered.exception()


def too_large(size: int, limit: int, subject: str) -> PayloadTooLarge:
    """The error for a message of `size` bytes, headers included."""
    return PayloadTooLarge(
        f"{size} bytes, headers included, to {subject!r} exceed the broker's max_payload of {limit}: "
        "send less in one message, or raise max_payload in its configuration"
    )
