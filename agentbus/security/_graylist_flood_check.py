"""Sample the frames of graylisted senders, to find out whether they are still flooding.

Only an occasional frame is verified. Its signed number shows how many frames the sender has sent since the last sample.
Forged frames do not count, and copies of genuine frames add nothing, so an attacker cannot keep another sender
graylisted.
"""

from __future__ import annotations

from collections import OrderedDict

EVERY_US = 50_000
"""Microseconds between two samples of one sender."""
FORGERIES = 8
REMEMBERED = 4096
"""The maximum number of remembered senders, and of remembered streams."""

Stream = tuple[bytes, int, str, str]
"""A sender's key, the epoch of its node, its name, and the subject."""


class GraylistSampler:
    """Chooses which frames of graylisted senders a node verifies."""

    __slots__ = ("_last", "_looked")

    def __init__(self) -> None:
        self._looked: OrderedDict[bytes, tuple[int, int, int]] = OrderedDict()
        self._last: OrderedDict[Stream, tuple[int, int]] = OrderedDict()

    def due(self, key: bytes, now_us: int) -> bool:
        """Return whether to sample this frame of a key.

        A varying number of eligible frames is skipped, because the frames of a burst hold different numbers of
        messages.
        """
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
        """Record that the sampled frame was forged, and allow another sample, up to `FORGERIES` in a row.

        Otherwise a sender could hide behind its own forgeries.
        """
        _, _, looks = self._looked.get(key, (0, 0, 0))
        if looks % FORGERIES:
            self._looked[key] = (0, 0, looks)

    def since(self, stream: Stream, number: int, issued_us: int) -> tuple[int, float]:
        """Return the number of frames and of seconds since the stream's last sample. The first sample returns zeros."""
        before, before_us = self._last.get(stream, (number, issued_us))
        if number < before:
            return 0, 0.0
        self._last[stream] = (number, issued_us)
        if len(self._last) > REMEMBERED:
            self._last.popitem(last=False)
        return number - before, max(0.0, (issued_us - before_us) / 1e6)
