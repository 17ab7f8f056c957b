"""How many bytes one holder may have on their way to this node. Pure.

The window is what the link carries in a quarter of a second. So another message waits no longer than that behind
content, and a link of any rate is full. The rate is measured as in BBR (Cardwell et al., 2016): the bytes that came
between the sending of a request and the arrival of its piece, divided by that time.
"""

from __future__ import annotations

from ._model import UNIT

AHEAD_S = 0.25
"""Seconds of transfer that are on their way."""
FIRST = 16 * UNIT
"""Bytes on their way before anything is known of the link: the window of one that carries 1 MB/s."""
LEAST = 2 * UNIT
"""Bytes on their way by the slowest link."""
MOST = 16 << 20
"""Bytes on their way to one node: a server closes a connection for which 64 MiB wait."""
MEASURED_S = 0.02
"""Seconds for which bytes are counted before they say anything of the rate."""
PIECES = 4
"""Pieces in a window, or up to twice as many: the measure is fine then, and other messages come between."""
GROWTH = 2
"""How much larger a window may be once all of it has come, if the link carries that. With 8, a link of 1 MB/s fills for
so long before this shows that membership suspects its node."""


class MulticastWindow:
    """How fast a node hears what a holder sends to many, and so how far the holder may go on before it hears from it.

    The holder waits for its listeners, so the rate is `room` in the time that an answer takes, if the link carries
    that. Then `room` grows until an answer takes `AHEAD_S`.

    Attributes:
        room: bytes.
    """

    __slots__ = ("_began_s", "_came", "_rate", "room")

    def __init__(self, now: float) -> None:
        self.room = FIRST
        self._began_s = now
        self._came = 0
        self._rate = 0.0

    def add(self, length: int, now: float) -> None:
        """Bytes have come."""
        self._came += length
        took_s = now - self._began_s
        if took_s < MEASURED_S:
            return
        measured = self._came / took_s
        self._rate = max(measured, self._rate + (measured - self._rate) / 4)
        self.room = max(FIRST, min(int(self._rate * AHEAD_S), 4 * self.room, MOST // 2))
        self._began_s, self._came = now, 0


class CongestionWindow:
    """One holder's window.

    Attributes:
        window: bytes that may be on their way.
        flying: bytes that are.
        came: bytes that have come so far.
        rate: bytes a second; 0.0 before the first piece.
        delay_s: the shortest time from a request to its piece; infinite before the first.
    """

    __slots__ = ("came", "delay_s", "flying", "rate", "window")

    def __init__(self) -> None:
        self.window = FIRST
        self.flying = 0
        self.came = 0
        self.rate = 0.0
        self.delay_s = float("inf")

    def piece(self, largest: int) -> int:
        """Bytes of the next piece: a power of two, from `UNIT` to `largest`."""
        part = self.window // PIECES
        return max(UNIT, min(1 << (part.bit_length() - 1), largest)) if part else UNIT

    def take(self, length: int, took_s: float, came_before: int, *, full: bool) -> None:
        """A piece of `length` bytes has come. Add them to `came` before.

        Args:
            took_s: seconds since it was asked for.
            came_before: `came` at that time.
            full: whether the window was full then; if not, the link may carry more than was measured.
        """
        self.flying -= length
        if took_s <= 0.0:
            return
        self.delay_s = min(self.delay_s, took_s)
        measured = (self.came - came_before) / took_s
        if measured > self.rate or full:
            self.rate += (measured - self.rate) * min(1.0, 2.0 * length / self.window)
        # A long way holds much by itself: with less than twice its delay the window would never fill it.
        fits = int(self.rate * max(AHEAD_S, 2.0 * self.delay_s))
        self.window = max(LEAST, min(fits, self.window + (GROWTH - 1) * length, MOST))
