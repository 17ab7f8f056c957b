"""The window that a receiver advertises for multicast pieces, which it has not requested. This module does no I/O."""

from __future__ import annotations

from ..._support._congestion_window import AHEAD_S, FIRST, MOST

MEASURED_S = 0.02
"""The minimum duration of a rate measurement in seconds."""


class MulticastWindow:
    """Measures the multicast rate at a receiver, and derives how far the holder may send ahead.

    The holder waits for its receivers, so the rate is `room` per round trip if the link can carry that. `room`
    therefore grows until a round trip takes `AHEAD_S`.

    This cannot be a share of the connection's `ReceiveWindow`, which times each request until its reply, and makes
    readers wait for turns. A multicast piece answers no request, and leaves when the slowest receiver has room. Its
    delay would therefore shrink the window of this node's other readers because of another node's line.

    Attributes:
        room: The window in bytes.
    """

    __slots__ = ("_began_s", "_came", "_rate", "room")

    def __init__(self, now: float) -> None:
        self.room = FIRST
        self._began_s = now
        self._came = 0
        self._rate = 0.0

    def add(self, length: int, now: float) -> None:
        """Count received bytes."""
        self._came += length
        took_s = now - self._began_s
        if took_s < MEASURED_S:
            return
        measured = self._came / took_s
        self._rate = max(measured, self._rate + (measured - self._rate) / 4)
        self.room = max(FIRST, min(int(self._rate * AHEAD_S), 4 * self.room, MOST // 2))
        self._began_s, self._came = now, 0
