"""Limits the logging of repeated events to one line per second, with a count of the events since the last line."""

from __future__ import annotations

import asyncio
from collections import OrderedDict

EVERY_S = 1.0
REMEMBER = 4096
"""The maximum number of tracked keys. The least recently used key is evicted."""

Key = tuple[str, str, str]


class Reports:
    """Counts repeated events, and decides when to log them.

    Args:
        loop: The event loop, which provides the clock.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._last: OrderedDict[Key, tuple[float, int]] = OrderedDict()

    def due(self, key: Key, count: int = 1, *, always: bool = False) -> int:
        """Add `count` events, and return the number to log now.

        The result is the total since the last report. It is 0 if that report was too recent, unless `always` is set.
        """
        now = self._loop.time()
        last, held = self._last.pop(key, (float("-inf"), 0))
        held += count
        ready = always or now - last >= EVERY_S
        self._last[key] = (now, 0) if ready else (last, held)
        if len(self._last) > REMEMBER:
            self._last.popitem(last=False)
        return held if ready else 0

    def once(self, key: Key) -> bool:
        """Return True only for the first call with this key."""
        first = key not in self._last
        self._last[key] = (float("inf"), 0)
        return first
