"""Ends the turns whose readers have left them unfinished.

A turn is an asynchronous generator, and it stores its last messages when it is closed. ``async for`` does not close a
generator after a ``break`` or an error. The event loop closes it later, which may be after the next turn has begun, or
after the session was released. So both of those wait here.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import Any
from weakref import ref

WAIT_S = 10.0


class OpenTurns:
    """The turns of one session that have begun and not ended."""

    def __init__(self) -> None:
        self._open: dict[ref[AsyncGenerator[Any, None]], asyncio.Event] = {}

    async def begin(self, turn: ref[AsyncGenerator[Any, None]]) -> None:
        """Notes a turn, after those that nobody refers to any more have ended."""
        await self._abandoned()
        self._open[turn] = asyncio.Event()

    def end(self, turn: ref[AsyncGenerator[Any, None]]) -> None:
        """The turn has stored all that it will store."""
        self._open.pop(turn).set()

    async def close(self) -> None:
        """Ends all turns that no task is reading."""
        for turn in [each() for each in self._open]:
            if turn is not None and not getattr(turn, "ag_running", False):
                await turn.aclose()
        await self._abandoned()

    async def _abandoned(self) -> None:
        for ended in [ended for turn, ended in self._open.items() if turn() is None]:
            with suppress(TimeoutError):
                async with asyncio.timeout(WAIT_S):
                    await ended.wait()
