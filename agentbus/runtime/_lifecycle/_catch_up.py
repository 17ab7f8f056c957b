"""Holds back the timers of a singleton without stored state while it is behind the stream because of an outage.

A timer that cancels unpaid orders must not run while payments wait in a backlog. The state counts as stale at the start
of a term, after a reconnection, after the event loop has stalled, and while events cannot be read or stored,
as on a stalled link. It becomes current when the events up to the stream's end have had their first attempt.

An ordinary backlog holds nothing back, because a durable handler may itself wait for a timer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import Context
from math import inf
from typing import Any

from ... import _upward as upward
from ..._concurrency._tasks import cancel, spawn
from ...errors import AgentBusError, Busy
from ...messaging._bus import Bus
from .._durable._consumer_progress import STALL_S, ConsumerProgress

NO_PROGRESS_S = 30.0
"""Seconds without progress after which the timers start anyway."""
SILENCE_S = 2.0
"""Seconds without evidence that stored events arrive, after which the state is stale."""
POLL_S = 0.05
SHRINK = 0.95
"""Each round of a catch-up may take this fraction of the time of the previous round."""
MAX_SETBACKS = 2
"""How many rounds may exceed that time, as in a burst of events. Each of them doubles the time for the next round."""
MAX_INTERRUPTIONS = 4
"""How often a catch-up starts again. Without a limit, handlers that block the loop would stop the timers for ever."""


class CatchUp:
    """Tracks whether the state of one term of a singleton is current.

    Args:
        sources: the singleton's durable events.
        connections: returns how many times the node has connected to the broker.
        on_failure: receives the error of a task that has died.
    """

    def __init__(
        self,
        sources: list[ConsumerProgress],
        bus: Bus,
        connections: Callable[[], int],
        log: upward.FilteringBoundLogger,
        on_failure: Callable[[BaseException], None],
    ) -> None:
        self._sources, self._bus, self._connections, self._log = sources, bus, connections, log
        self._on_failure = on_failure
        self._loop = bus.loop
        self._connection = connections()
        self._interrupted = True  # whether an outage was noticed since the last round started
        self._used = self._ended_stale = False
        self._ticked_s = self._received_s = inf
        self._catching_up: asyncio.Task[None] | None = None
        self._monitors = [self._start(self._watch_loop())] if sources else []

    def use(self) -> None:
        """Start to poll the broker and to log warnings, which a singleton needs only if it calls `wait`."""
        if self._sources and not self._used:
            self._used, self._received_s = True, self._loop.time()
            self._monitors.append(self._start(self._watch_sources()))

    async def wait(self) -> None:
        """Wait until the state is current, or until catching up has made no progress for `NO_PROGRESS_S`.

        Raises:
            Busy: the term ends before the state is current.
        """
        self.use()
        if self._sources and (task := self._catch_up_if_stale()) is not None:
            await asyncio.wait([task])
            if not task.cancelled():
                task.result()
        if self._ended_stale:
            raise Busy("the singleton is stopping before it has handled its backlog. Send the request again.")

    def mark_stale(self) -> None:
        """Catch up again, because the durable events have been held back."""
        self._interrupted = True

    def close(self) -> None:
        """Stop all tasks."""
        self._ended_stale |= bool(self._sources) and (self._was_interrupted() or self._catching_up is not None)
        self._sources = []
        cancel(*self._monitors, self._catching_up)

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        return spawn(work, "catch up with durable events", context=Context(), on_failure=self._on_failure)

    # -- noticing outages ------------------------------------------------------------------------------------------

    def _was_interrupted(self) -> bool:
        """A timer may run before the monitors after a stall, so each caller compares the times itself."""
        now, connection = self._loop.time(), self._connections()
        silent = self._used and now - self._received_s > SILENCE_S
        if silent or connection != self._connection or now - self._ticked_s > STALL_S:
            self._interrupted = True
        self._connection, self._ticked_s = connection, now
        return self._interrupted

    def _catch_up_if_stale(self) -> asyncio.Task[None] | None:
        if self._was_interrupted() and self._catching_up is None:
            self._catching_up = self._start(self._catch_up())
        return self._catching_up

    async def _watch_loop(self) -> None:
        while True:
            self._catch_up_if_stale()
            await asyncio.sleep(STALL_S / 2)

    async def _watch_sources(self) -> None:
        while True:
            with suppress(AgentBusError):
                began_s = self._loop.time()
                receiving = await asyncio.gather(*(source.is_receiving() for source in self._sources))
                # A stream without a majority answers reads, but a handler that writes to it has to wait.
                if all(receiving) and next(iter(self._bus.storing.values()), inf) >= began_s:
                    self._was_interrupted()
                    self._received_s = self._loop.time()

    # -- catching up -----------------------------------------------------------------------------------------------

    async def _catch_up(self) -> None:
        try:
            await self._rounds()
        except TimeoutError:
            self._received_s = inf  # The same silence must not hold the timers back again.
            self._warn(
                f"has made no progress on its backlog for {NO_PROGRESS_S:g} s",
                "look for a durable handler that hangs or waits for a timer, and check the broker",
            )
        finally:
            self._catching_up, self._interrupted = None, False

    async def _rounds(self) -> None:
        """More events are stored while a backlog is handled, so further rounds follow while they get shorter."""
        now, limit_s, interruptions, setbacks = self._loop.time, inf, 0, 0
        while True:
            began_s = self._received_s = now()
            self._interrupted = False
            await self._reach_end(began_s + limit_s)
            took_s = now() - began_s
            if self._was_interrupted() and (interruptions := interruptions + 1) <= MAX_INTERRUPTIONS:
                limit_s = inf
            elif STALL_S <= took_s < limit_s:
                limit_s = SHRINK * took_s
            elif took_s < STALL_S or (setbacks := setbacks + 1) > MAX_SETBACKS:
                break
            else:
                limit_s *= 2
        self._received_s = now()
        if took_s > SILENCE_S:
            self._warn("receives events as fast as it handles them", "make its durable handlers faster")

    def _warn(self, cause: str, remedy: str) -> None:
        if self._used:
            text = f"the singleton {cause}, so its timers start although its state is stale"
            self._log.warning(text, remedy=remedy)

    async def _reach_end(self, until_s: float) -> None:
        """Wait for the events that are stored now, or until `until_s`. Raises `TimeoutError` without progress."""
        ends, before = None, None
        async with asyncio.timeout(NO_PROGRESS_S) as patience:
            while self._loop.time() < until_s:
                try:
                    confirmed = until_s == inf
                    ends = ends or await asyncio.gather(*(one.mark_end(confirmed=confirmed) for one in self._sources))
                    remaining = [await end() for end in ends]
                except AgentBusError:
                    await asyncio.sleep(STALL_S)
                    continue
                if not any(remaining):
                    return
                if remaining != before:
                    before = remaining
                    patience.reschedule(self._loop.time() + NO_PROGRESS_S)
                await asyncio.sleep(POLL_S)
