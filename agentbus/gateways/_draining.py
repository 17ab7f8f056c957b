"""Lets a stopping gateway finish its open work, and then ends the rest with an error that each protocol can send."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from math import inf
from typing import Any

from .._concurrency._tasks import OwnedTasks, cancel_and_wait
from ..errors import Closed, NoResponders

ARRIVAL_S = 0.5
"""Seconds after the start of a stop in which we still accept requests, because they may have been on their way."""


class Drain:
    """Counts the open work of a gateway.

    Attributes:
        stopping: Whether the gateway has started to stop.
        interrupts: A function for each open call, which ends that call when the time for draining is over.
    """

    def __init__(self) -> None:
        self.stopping = False
        self.interrupts: set[Callable[[], None]] = set()
        self._now = asyncio.get_running_loop().time
        self._refuse_at = inf
        self._open = 0
        self._idle = asyncio.Event()
        self._tasks = OwnedTasks()

    async def aclose(self) -> None:
        await cancel_and_wait(*self._tasks)

    def spawn[T](self, work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
        """Start work that outlives its request, and that a stopping gateway waits for."""
        self.begin_work()
        task = self._tasks.spawn(work, name)
        task.add_done_callback(lambda _: self.end_work())
        return task

    def check_accepting(self) -> None:
        """Raise a retryable error if the gateway starts no more work."""
        if self.stopping and self._now() >= self._refuse_at:
            raise NoResponders("the gateway is stopping. Send the request again")

    def begin_work(self) -> None:
        self._open += 1
        self._idle.clear()

    def end_work(self) -> None:
        self._open -= 1
        if not self._open:
            self._idle.set()

    async def wait(self, timeout_s: float) -> None:
        """Start to stop, and wait until no work is open or the time is over."""
        self.stopping, self._refuse_at = True, min(self._refuse_at, self._now() + ARRIVAL_S)
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self._open:
                    await self._idle.wait()

    def interrupt(self) -> None:
        self.stopping, self._refuse_at = True, -inf
        for interrupt in list(self.interrupts):
            interrupt()


def interrupted(hint: str = "") -> Closed:
    return Closed(f"the gateway stopped before the answer was complete{hint}")
