"""Wait for a condition with a deadline, instead of sleeping for a fixed time."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable


async def until(condition: Callable[[], object], *, within_s: float = 60.0) -> None:
    """Check a synchronous condition every millisecond until it is true. Raises TimeoutError after `within_s`."""
    async with asyncio.timeout(within_s):
        while not condition():  # noqa: ASYNC110 - what is waited for has no event
            await asyncio.sleep(0.001)


async def poll_until(condition: Callable[[], object], timeout_s: float = 120.0, poll_s: float = 0.05) -> None:
    """Wait until a function, which may be async, returns a true value. Raises TimeoutError after `timeout_s`.

    Use this function instead of `until` if each check queries a server, or if frequent checks would disturb a
    measurement.
    """
    async with asyncio.timeout(timeout_s):
        while not (await result if inspect.isawaitable(result := condition()) else result):  # noqa: ASYNC110
            await asyncio.sleep(poll_s)


async def turns(count: int = 10) -> None:
    """Let the event loop run for `count` iterations."""
    for _ in range(count):
        await asyncio.sleep(0)
