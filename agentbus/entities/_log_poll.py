"""Lets all entity classes of a node share their periodic poll of the log.

One timer wakes all idle copies in the same loop iteration, and the reads of one iteration are sent as one read. A copy
never joins a read that has already begun, so each result is as current as the result of a separate read.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextvars import Context
from dataclasses import dataclass

from .._concurrency._tasks import cancel, shielded, spawn
from ..errors import AgentBusError
from ..messaging._bus import Bus
from ..transports._current_reads import CurrentRead, read_current

POLL_S = 1.0


@dataclass(slots=True)
class _SharedRead:
    """A read, the index of each filter in its result, and the number of copies that await it."""

    task: asyncio.Task[CurrentRead]
    filters: dict[str, int]
    readers: int = 0


class LogPoll:
    """The poll of one node: ``bus.shared(LogPoll)``."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._waiting: dict[asyncio.Event, None] = {}
        self._timer: asyncio.TimerHandle | None = None  # It runs while a copy waits.
        self._next: _SharedRead | None = None  # the read that has not begun yet

    async def wait(self, wake: asyncio.Event) -> None:
        """Wait until `wake` is set. The node's next poll sets it within `POLL_S`."""
        if not self._waiting:
            self._timer = self._bus.loop.call_later(POLL_S, self._wake_all, context=Context())
        self._waiting[wake] = None
        try:
            await wake.wait()
        finally:
            self._waiting.pop(wake, None)
            if not self._waiting:
                cancel(self._timer)

    def _wake_all(self) -> None:
        for wake in self._waiting:
            wake.set()
        self._waiting.clear()

    async def read(self, log: str, filters: Sequence[str]) -> CurrentRead:
        """Like `read_current`, but shared with the other calls of this loop iteration."""
        if self._next is None or not self._next.readers:
            merged: dict[str, int] = {}
            task = spawn(self._read(log, merged), "entities: poll the log", context=Context(), expected=AgentBusError)
            self._next = _SharedRead(task, merged)
        shared = self._next
        indexes = [shared.filters.setdefault(each, len(shared.filters)) for each in filters]
        shared.readers += 1
        try:
            state, messages = await shielded(shared.task)
        finally:
            shared.readers -= 1
            if not shared.readers:
                shared.task.cancel()
        return CurrentRead(state, [messages[index] for index in indexes])

    async def _read(self, log: str, filters: dict[str, int]) -> CurrentRead:
        await asyncio.sleep(0)  # An eager task would begin before the other copies have added their filters.
        self._next = None
        return await read_current(self._bus.transport, log, list(filters))
