"""Sends messages by a schedule, and counts what becomes of each."""

from __future__ import annotations

import asyncio
import time
from collections import Counter, deque
from collections.abc import Callable, Coroutine
from math import inf
from typing import Any, NamedTuple

from ..errors import AgentBusError
from ._bottleneck import GeneratorStrain
from ._latency import Latencies
from ._latency_timeline import Timeline
from ._rates import Rate
from ._samplers import Strain
from ._schedule import as_fast_as_possible, by_schedule


class Sending(NamedTuple):
    """A message that is being sent.

    Attributes:
        number: from 0.
        due_s, sent_s: of the monotonic clock.
    """

    number: int
    due_s: float
    sent_s: float


RECENT = 10_000
LATER = -1.0
Act = Callable[[Sending], Coroutine[Any, Any, float | None]]
"""Sends a message, and returns when it has come to its good end: the time, if that was earlier. `LATER`: the end is
still to come, and `Generator.ended` or `failed` will be told."""


class Generator:
    """Sends messages, and measures them.

    Args:
        act: sends one.
        in_flight: how many are under way at most; without a rate, always.
        timed: whether the end of `act` tells latencies.
        before: called before a message is sent.

    Attributes:
        due: how many the schedule wanted sent; without a rate, how many were sent.
        sent: how many have been sent so far.
        answered: how many have come to a good end.
        failures: the others, by the error's type.
        said: the first error of each type.
        since_due, since_sent: latencies of those that came to a good end.
        lags: how late each was sent.
        loop_lags: how late the event loop was, looked at regularly.
        last_s: when the last one did.
        recent: the newest latencies, for who shows how the test goes.
        limit_s: how long a message may take; `late` counts the others, and those that have failed.
        timeline: the same by the second.
        waited_s: seconds during which the schedule waited for room among those under way.
        took_s: seconds of sending.
        until_s: when the sending is planned to end, by the monotonic clock.
        strain: how hard this process worked while it sent.
    """

    def __init__(
        self, act: Act, *, in_flight: int, timed: bool = True, before: Callable[[], None] | None = None
    ) -> None:
        self.due = self.sent = self.answered = 0
        self.failures: Counter[str] = Counter()
        self.said: dict[str, str] = {}
        self.since_due = Latencies()
        self.since_sent = Latencies()
        self.lags = Latencies()
        self.loop_lags = Latencies()
        self.timeline = Timeline()
        self.waited_s = self.took_s = 0.0
        self.strain = GeneratorStrain(processor=0.0, loop_lag_s=0.0, send_lag_s=0.0, waited_s=0.0, took_s=0.0)
        self.start_s = self.last_s = self.until_s = time.monotonic()
        self.recent: deque[float] = deque(maxlen=RECENT)
        self.limit_s, self.late = inf, 0
        self._act = act
        self._timed = timed
        self._before = before
        self._in_flight = in_flight
        self._room = asyncio.Semaphore(in_flight)
        self._under_way: set[asyncio.Task[None]] = set()

    @property
    def open(self) -> int:
        """How many are under way."""
        return self.sent - self.answered - self.failures.total()

    async def run(self, rate: Rate | float, start_s: float, *, inline: bool = False) -> None:
        """Sends from `start_s` of the monotonic clock on. Returns when the time of sending is over; see `finish`.

        Args:
            rate: messages a second; or the seconds in which to send as many as will go.
            inline: sends one after another, as for events, which do not wait for an answer.
        """
        self.start_s = start_s
        self.until_s = start_s + (rate.duration_s if isinstance(rate, Rate) else rate)
        async with Strain() as strain:
            try:
                if isinstance(rate, Rate):
                    self.due = rate.due
                    await by_schedule(self._one if inline else self._spawned, rate, start_s=start_s)
                else:
                    width = 1 if inline else self._in_flight
                    await as_fast_as_possible(self._one, width=width, start_s=start_s, duration_s=rate)
            finally:
                self.due = self.due or self.sent
                self.took_s = max(0.0, time.monotonic() - start_s)
                for lag_s in strain.lags_s:
                    self.loop_lags.add(lag_s)
                self.strain = GeneratorStrain(
                    processor=strain.processor(),
                    loop_lag_s=strain.lag_s(),
                    send_lag_s=self.lags.at(99.0),
                    waited_s=self.waited_s,
                    took_s=self.took_s,
                )

    async def finish(self, timeout_s: float | None = None) -> None:
        """Waits for what is under way; by default until each message has its end."""
        if self._under_way:
            await asyncio.wait(self._under_way, timeout=timeout_s)

    async def leave(self) -> None:
        """Waits no more for what is under way: agents stop their work at it."""
        for task in self._under_way:
            task.cancel()
        await self.finish(5.0)

    # -- a message -------------------------------------------------------------------------------------------------

    async def _spawned(self, number: int, due_s: float) -> None:
        """Sends in a task, so that a slow answer doesn't hold the schedule up."""
        if self._room.locked():
            began = time.monotonic()
            await self._room.acquire()
            self.waited_s += time.monotonic() - began
        else:
            await self._room.acquire()
        task = asyncio.create_task(self._one(number, due_s), name="load")
        self._under_way.add(task)
        task.add_done_callback(self._done)

    def _done(self, task: asyncio.Task[None]) -> None:
        self._under_way.discard(task)
        self._room.release()

    async def _one(self, number: int, due_s: float) -> None:
        if self._before is not None:
            self._before()
        sending = Sending(number, due_s, time.monotonic())
        self.lags.add(sending.sent_s - due_s)
        self.sent += 1
        try:
            ended_s = await self._act(sending)
        except AgentBusError as error:
            self.failed(sending, error)
            return
        if not self._timed:
            self.answered += 1
        elif ended_s != LATER:
            self.ended(sending, ended_s or time.monotonic())

    def ended(self, sending: Sending, now: float) -> None:
        """A message has come to its good end."""
        latency_s = now - sending.due_s
        self.answered += 1
        self.last_s = max(self.last_s, now)
        self.late += latency_s > self.limit_s
        self.recent.append(latency_s)
        self.since_due.add(latency_s)
        self.since_sent.add(now - sending.sent_s)
        self.timeline.add(sending.due_s - self.start_s, latency_s)

    def failed(self, sending: Sending, error: AgentBusError) -> None:
        """A message has failed."""
        kind = type(error).__name__
        self.failures[kind] += 1
        self.said.setdefault(kind, str(error))
        self.late += 1
        self.timeline.fail(sending.due_s - self.start_s)
