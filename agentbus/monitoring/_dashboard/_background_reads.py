"""Let a view show the latest result of a read that can take longer than the page should wait."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from ..._concurrency._tasks import wait_for_event
from ...errors import AgentBusError
from ._history_index import put_newest
from ._network import NetworkFacts

WAIT_S = 0.25
"""How long a view waits for a read. The page asks again a second later."""
KEPT = 16


@dataclass(slots=True)
class _Read[T]:
    """The outcome of the last read that has ended. `ended` is clear while the next read runs."""

    result: T | None = None
    error: AgentBusError | None = None
    ended: asyncio.Event = field(default_factory=asyncio.Event)


class BackgroundReads[T]:
    """Runs one read at a time for each key, and keeps the results of the `KEPT` most recently used keys."""

    def __init__(self, facts: NetworkFacts) -> None:
        self._facts = facts
        self._reads: dict[object, _Read[T]] = {}

    def start(self, key: object, read: Callable[[], Awaitable[T]]) -> _Read[T]:
        """Start a read, unless the previous read for this key is still running."""
        known = self._reads.get(key)
        state = known or _Read[T]()
        put_newest(self._reads, key, state, KEPT)
        if known is None or state.ended.is_set():
            state.ended.clear()
            self._facts.spawn(self._run(state, read), "Timelines")
        return state

    async def latest(self, key: object, read: Callable[[], Awaitable[T]], wait_s: float = WAIT_S) -> T | None:
        """Start a read, wait briefly, and return the last result, if any. Raises the last read's error."""
        state = self.start(key, read)
        await wait_for_event(state.ended, wait_s)
        if state.error is not None:
            raise state.error.with_traceback(None)
        return state.result

    async def _run(self, state: _Read[T], read: Callable[[], Awaitable[T]]) -> None:
        try:
            state.result = await read()
            state.error = None
        except AgentBusError as error:
            state.error = error
        finally:
            state.ended.set()
