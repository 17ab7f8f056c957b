"""Makes the concurrent steps of a turn return in the same order in every run.

Calls that are equal or not comparable are matched to their steps by position. If concurrent branches of a handler
advanced in a different order during a replay, they could get each other's results and idempotency keys. Steps therefore
return one at a time, in journal order, and the handler gets time to react to each result.

A result is never held back for a step that the handler has not reached, because a replay skips nested steps, and a new
release may have removed a step.

In a replay, a step without a stored result starts only after the handler has received the stored results. One of these
results may cause the handler to cancel the step, and the earlier run may already have undone the step's effect.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from heapq import heappop, heappush
from itertools import count

from ._machine import StepId

SETTLE_ITERATIONS = 12
"""Iterations of the event loop between two results. Each level of nested tasks needs up to three."""


class CompletionOrder:
    """Decides when each finished step returns to the handler.

    Args:
        recorded: The steps in the journal, in the order in which they finished.
    """

    def __init__(self, recorded: Iterable[StepId]) -> None:
        self._counter = count()
        self._positions = {step: next(self._counter) for step in recorded}
        self._is_replay = bool(self._positions)
        self._waiters: list[tuple[int, int, asyncio.Future[None]]] = []  # a heap by position, and then by arrival
        self._settling = False

    async def finished(self, step: StepId, *, is_alone: bool) -> None:
        """Wait until a step whose result has just been stored may return.

        Args:
            is_alone: Whether the handler's own task awaits the step and no other work is open. The handler then
                receives the result at once, and needs no time to react.
        """
        self._positions[step] = next(self._counter)
        if self._settling:
            await self.wait(step)
        elif not is_alone:
            self._settle(SETTLE_ITERATIONS)

    async def wait(self, step: StepId) -> None:
        """Wait until a step with a stored result may return."""
        await self._wait_at(self._positions.get(step, next(self._counter)))

    async def wait_to_start(self) -> None:
        """Wait until a step without a stored result may start."""
        if self._is_replay:
            await self._wait_at(next(self._counter))

    async def _wait_at(self, position: int) -> None:
        waiter = asyncio.get_running_loop().create_future()
        heappush(self._waiters, (position, next(self._counter), waiter))
        if not self._settling:
            self._settle(SETTLE_ITERATIONS)
        await waiter

    def _settle(self, iterations: int) -> None:
        self._settling = True
        if iterations:
            asyncio.get_running_loop().call_soon(self._settle, iterations - 1)
        else:
            self._release_next()

    def _release_next(self) -> None:
        while self._waiters:
            *_, waiter = heappop(self._waiters)
            if not waiter.cancelled():
                waiter.set_result(None)
                self._settle(SETTLE_ITERATIONS)
                return
        self._settling = False
