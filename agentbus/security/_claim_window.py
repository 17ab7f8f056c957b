"""Limits the pages of claims that a node reads and writes at once.

Events of many topics touch hundreds of pages. If a server with a slow disk receives all of them together, each request
times out in its queue. The events are then delivered again, the queue stays full, and nothing is ever handled. A small
fixed limit would slow down distant servers, so the limit adapts like TCP's congestion window.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

MIN_PAGES, FIRST_PAGES, MAX_PAGES = 2, 16, 256
CONGESTED_S = 1.0


class ClaimWindow:
    """Grows by one with each quick claim that others wait for, and shrinks by one with each slow claim."""

    def __init__(self) -> None:
        self._size = FIRST_PAGES
        self._slots = asyncio.Semaphore(FIRST_PAGES)

    @asynccontextmanager
    async def slot(self) -> AsyncGenerator[None]:
        """Wait for a free slot, and occupy it during the block."""
        await self._slots.acquire()
        now = asyncio.get_running_loop().time
        began_s = now()
        try:
            yield
        finally:
            self._release(is_slow=now() - began_s > CONGESTED_S)

    def _release(self, *, is_slow: bool) -> None:
        if is_slow and self._size > MIN_PAGES:
            self._size -= 1
            return
        if not is_slow and self._slots.locked() and self._size < MAX_PAGES:
            self._size += 1
            self._slots.release()
        self._slots.release()
