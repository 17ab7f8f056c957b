"""Keeps bulk data from delaying the other messages of a connection.

A connection is one queue, so a heartbeat waits behind every byte that was requested before it. All readers of bulk data
therefore share one `CongestionWindow`, and take turns when it is full. Each reader also has a window of its own,
because its bottleneck may be elsewhere, such as the uplink of its sender.

Only bytes in transit count, so a slow handler holds nothing. The last request may exceed the window, which lets a
message of any size through.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from math import inf

from .._support._congestion_window import AHEAD_S, LEAST, MOST, UNIT, CongestionWindow
from ._extensions import extensions_of

INITIAL_BYTES = 128 << 10
"""The window of a path whose rate is unknown. A line of 2 Mbit/s carries it in half a second."""
STORED_PIECE_BYTES = INITIAL_BYTES
"""The size of the pieces in which large data is stored. Nothing can pass a piece, and any reader's line may be slow."""
IDLE_S = 2.0
"""Seconds without requests after which the measured rate is outdated, as in TCP's restart after idle."""
STALLED_S = 1.5
"""A reader that has received nothing for this many seconds more than the connection's lag waits for a failed sender.
The lag is measured once a second."""
DISTANT_S = 0.75
"""The round trip of a satellite link. If a message larger than the window takes longer, its size is the cause."""
REST = 1 / 8
"""After such a message, the line rests for this part of its time. Each step of a lease's takeover or of an event's
claim would otherwise wait behind a whole message."""
SMALL_BYTES = 2 << 10
"""A reader may always request this many bytes without waiting for its turn."""


@dataclass(slots=True)
class _Reservation:
    """A request's outstanding bytes, its time, and the bytes that had then arrived for its reader and for all."""

    size: int
    asked_s: float
    own_before: int
    all_before: int


class _MeasuredPath(CongestionWindow):
    """A congestion window for readers that pause, and that often request less than they may."""

    __slots__ = ("used_s",)

    def __init__(self) -> None:
        super().__init__()
        self.window = INITIAL_BYTES
        self.used_s = -inf

    def restart(self) -> None:
        self.window = min(self.window, INITIAL_BYTES)
        self.rate = 0.0
        self.delay_s = inf

    def restart_if_idle(self, now: float) -> None:
        if not self.flying and now - self.used_s > IDLE_S:
            self.restart()

    def piece(self, largest: int) -> int:
        """A path that has proved fast gets pieces of twice the size, because each request costs CPU time."""
        size = super().piece(largest)
        return min(2 * size, largest) if self.window > INITIAL_BYTES else size

    def has_room(self, now: float) -> bool:
        self.restart_if_idle(now)
        return self.flying < self.window

    def measure(self, size: int, asked_s: float, now: float, came_before: int, distance_s: float = 0.0) -> None:
        """Settle `size` delivered bytes, whose round trip is `distance_s` longer than the path's."""
        took_s = now - asked_s
        before = self.window
        self.came += size
        # If the smallest window arrives late but all at once, the round trip has grown, and the rate has not fallen.
        at_once = size >= UNIT // 2 and now - self.used_s < took_s / 8
        longer = at_once and before == LEAST and self.came - came_before <= 2 * LEAST
        shortest_s = took_s if longer else min(self.delay_s, took_s)
        if size > before:
            shortest_s = min(shortest_s, DISTANT_S)
        self.delay_s = shortest_s + distance_s
        queued = took_s > max(AHEAD_S, 2 * self.delay_s)
        self.take(size, took_s, came_before, full=queued)
        if not queued:  # A low rate then only means that little was requested.
            self.window = max(self.window, before)
        self.delay_s = shortest_s
        self.used_s = now


class ReceiveWindow:
    """The bytes that the readers of one connection may have in transit together.

    Attributes:
        lag_s: Returns the seconds that a round trip on the connection currently takes, including its queues.
        path: The congestion window of the connection.
        shares: The readers.
        rests_until_s: The loop time before which no reader gets a turn. See `REST`.
    """

    def __init__(self, lag_s: Callable[[], float] = float) -> None:
        self.lag_s = lag_s
        self.path = _MeasuredPath()
        self.shares: dict[WindowShare, None] = {}
        self._waiting: dict[WindowShare, None] = {}  # in the order of their turns
        self._turn: WindowShare | None = None
        self.rests_until_s = -inf
        self._serving = False
        self._timer: asyncio.TimerHandle | None = None  # runs while readers wait

    def join(self, request_more: Callable[[], object]) -> WindowShare:
        """Add a reader. `request_more` is called when its turn comes, and must use the turn before it returns."""
        share = WindowShare(self, request_more)
        self.shares[share] = None
        return share

    def leave(self, share: WindowShare) -> None:
        """Remove a reader."""
        self.shares.pop(share, None)
        self._waiting.pop(share, None)

    @property
    def standing_bytes(self) -> int:
        """The bytes that one reader may request in advance, for data that does not exist yet.

        Such requests stay open while the line may change, so they do not grow with the measured rate.
        """
        return max(SMALL_BYTES, min(self.path.window, INITIAL_BYTES) // max(2, len(self.shares)))

    @property
    def is_congested(self) -> bool:
        """Whether readers are using a line that has not proved fast, so that optional downloads should be avoided."""
        return bool(self.path.flying or self._waiting) and self.path.window <= INITIAL_BYTES

    def admit(self, share: WindowShare, now: float) -> bool:
        """Return whether a reader may send one request. If not, the reader is queued for a turn."""
        if now >= self.rests_until_s and self.path.has_room(now) and (self._turn is share or not self._waiting):
            self._turn = None
            return True
        self._waiting[share] = None
        self._watch()
        return False

    def serve(self) -> None:
        """Give turns to the waiting readers until the window is full."""
        if self._serving:
            return
        if self._waiting and asyncio.get_running_loop().time() < self.rests_until_s:
            self._watch()
            return
        self._serving = True
        try:
            while self._waiting and self.path.flying < self.path.window:
                self._turn = next(iter(self._waiting))
                del self._waiting[self._turn]
                self._turn.request_more()
        finally:
            self._turn = None
            self._serving = False
            self._watch()

    def _watch(self) -> None:
        if self._waiting and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(AHEAD_S, self._release_stalled)
        elif not self._waiting and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _release_stalled(self) -> None:
        self._timer = None
        limit_s = STALLED_S + self.lag_s()
        for share in self.shares:
            share.release_if_silent(limit_s)
        self.serve()


class WindowShare:
    """One reader's part of a `ReceiveWindow`. Requests are settled in the order in which they were made."""

    def __init__(self, window: ReceiveWindow, request_more: Callable[[], object]) -> None:
        self.request_more = request_more
        self._window = window
        self._path = _MeasuredPath()
        self._time = asyncio.get_running_loop().time
        self._open: deque[_Reservation] = deque()
        self._released = 0  # the oldest outstanding bytes, which the connection's window has stopped counting

    @property
    def flying(self) -> int:
        """The bytes that were requested and are not settled."""
        return self._path.flying

    def room(self) -> int:
        """Return the size of the next request, which is a power of two, or 0 if the reader must wait."""
        now = self._time()
        if self in self._window.shares and self._path.has_room(now) and self._window.admit(self, now):
            return self._path.piece(self._window.path.piece(MOST))
        return 0

    def requested(self, size: int) -> None:
        """Record a request for at most `size` bytes. It may exceed `room` if a single message does."""
        now = self._time()
        self._window.path.restart_if_idle(now)
        if not self._open:
            self._path.used_s = now
        self._open.append(_Reservation(size, now, self._path.came, self._window.path.came))
        self._path.flying += size
        self._window.path.flying += size

    def settle(self, size: int, delivered: int | None = None) -> None:
        """Free `size` requested bytes, of which `delivered` have just arrived. None means that no answer came."""
        size = min(size, self.flying)
        if size:
            now = self._time()
            shared = self._window.path
            request = self._remove(size)
            released = min(size, self._released)
            arrived = min(size, delivered or 0)
            self._released -= released
            self._path.flying -= size - arrived
            shared.flying -= size - arrived - released
            if delivered is not None:
                self._measure(arrived, request, now)
        self._window.serve()

    def _measure(self, arrived: int, request: _Reservation, now: float) -> None:
        shared = self._window.path
        lag_s = self._window.lag_s()
        # A request can seem to be answered at once, by messages that were on their way for an earlier request.
        took_s = now - request.asked_s
        if 4 * took_s < (expected_s := min(shared.delay_s, lag_s, DISTANT_S)):
            took_s = expected_s
        if arrived > shared.window and took_s > 2 * DISTANT_S and lag_s > DISTANT_S:
            self._window.rests_until_s = now + min(REST * took_s, DISTANT_S)
        self._path.measure(arrived, now - took_s, now, request.own_before)
        distance_s = max(0.0, self._path.delay_s - max(shared.delay_s, lag_s))
        shared.measure(arrived, now - took_s, now, request.all_before, distance_s)

    def _remove(self, size: int) -> _Reservation:
        """Remove the oldest `size` outstanding bytes, and return the request of the last one."""
        while size > self._open[0].size:
            size -= self._open.popleft().size
        self._open[0].size -= size
        return self._open[0] if self._open[0].size else self._open.popleft()

    def release_if_silent(self, limit_s: float) -> None:
        """Let the other readers use this reader's part, if it has waited for longer than `limit_s`."""
        if self._time() - self._path.used_s > limit_s:
            self._window.path.flying -= self.flying - self._released
            self._released = self.flying

    def reset(self) -> None:
        """Forget the open requests, which will deliver nothing more."""
        self.settle(self.flying)

    def close(self) -> None:
        """Leave the window."""
        self._window.leave(self)
        self.reset()


def receive_window(transport: object) -> ReceiveWindow:
    """Return the window of a transport's connection. If the transport has none, return a new one to keep."""
    return extensions_of(transport).receive_window or ReceiveWindow()
