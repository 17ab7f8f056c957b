"""Samples the frames of graylisted senders, to see whether they still send too much.

Only one frame in a while is verified. Its signed number tells how many frames the sender has sent since the last
sample. Forged frames do not count, and copies of genuine ones add nothing, so nobody can keep another graylisted.
"""

from __future__ import annotations

from collections import OrderedDict

EVERY_US = 50_000
"""Microseconds between two samples of one sender."""
FORGERIES = 8
REMEMBERED = 4096
"""Senders, and streams, that are remembered."""

Stream = tuple[bytes, int, str, str]
"""A sender's key, the epoch of its node, its name, and the subject."""


class GraylistSampler:
    """The graylisted senders of one node."""

    __slots__ = ("_last", "_looked")

    def __init__(self) -> None:
        self._looked: OrderedDict[bytes, tuple[int, int, int]] = OrderedDict()
        self._last: OrderedDict[Stream, tuple[int, int]] = OrderedDict()

    def due(self, key: bytes, now_us: int) -> bool:
        """Whether to sample this frame of a key. At random it is a later one than the first possible, as the frames of
        a burst hold different numbers of messages."""
        at_us, skip, looks = self._looked.get(key, (0, 0, 0))
        if abs(now_us - at_us) < EVERY_US:
            return False
        if skip:
            self._looked[key] = (at_us, skip - 1, looks)
            return False
        self._looked[key] = (now_us, 2 * looks % 5, looks + 1)
        if len(self._looked) > REMEMBERED:
            self._looked.popitem(last=False)
        return True

    def forged(self, key: bytes) -> None:
        """The sampled frame is forged. Another is sampled in its place, `FORGERIES` in a row at most; otherwise a
        sender could hide behind forgeries of its own."""
        _, _, looks = self._looked.get(key, (0, 0, 0))
        if looks % FORGERIES:
            self._looked[key] = (0, 0, looks)

    def since(self, stream: Stream, number: int, issued_us: int) -> tuple[int, float]:
        """How many frames of a stream were sent since its last sample, and in how many seconds; zeros for the first."""
        before, before_us = self._last.get(stream, (number, issued_us))
        if number < before:
            return 0, 0.0
        self._last[stream] = (number, issued_us)
        if len(self._last) > REMEMBERED:
            self._last.popitem(last=False)
        return number - before, max(0.0, (issued_us - before_us) / 1e6)
