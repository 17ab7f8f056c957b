"""The load generator, which sends messages on a schedule and records the outcome of each."""

from __future__ import annotations

import asyncio
import time
from collections import Counter, deque
from collections.abc import Callable, Coroutine
from math import inf
from typing import Any, NamedTuple

from .._concurrency._tasks import cancel, spawn
from ..errors import AgentBusError
from ._bottleneck_diagnosis import GeneratorStrain
from ._cpu_and_lag_samplers import CpuSampler
from ._latency_histograms import Latencies
from ._latency_timeline import LatencyTimeline
from ._open_loop_scheduling import as_fast_as_possible, by_schedule
from ._send_rate_profiles import SendRate


class ScheduledMessage(NamedTuple):
    """A message that is being sent.

    Attributes:
        number: the message number, counted from 0.
        due_s, sent_s: the scheduled and the actual send time, on the monotonic clock.
    """

    number: int
    due_s: float
    sent_s: float


RECENT = 10_000
LATER = -1.0
Act = Callable[[ScheduledMessage], Coroutine[Any, Any, float | None]]
"""Sends a message and returns once it has succeeded.

The result is the completion time if that was earlier than the return. `LATER` means that the outcome will be reported
through `Generator.ended` or `Generator.failed`.
"""


class Generator:
    """Sends messages and measures their latency.

    Args:
        act: sends one message.
        in_flight: the maximum number of unfinished messages. Without a rate, this many are always in flight.
        timed: whether the return of `act` defines the latency.
        before: called before a message is sent.

    Attributes:
        due: the number of scheduled messages, or the number of sent messages if there is no rate.
        sent: the number of messages sent so far.
        answered: the number of messages that succeeded.
        failures: the number of failed messages, by error type.
        said: the first error message of each type.
        since_due, since_sent: the latencies of the successful messages.
        lags: the send delay of each message.
        loop_lags: regular samples of the event loop lag.
        first_s, last_s: the times of the first and the latest success.
        recent: the newest latencies, for progress reports.
        limit_s: the allowed latency. `late` counts the messages that exceeded it or failed.
        timeline: the latencies and failures for each second.
        waited_s: the seconds for which the schedule was blocked by `in_flight`.
        took_s: seconds of sending.
        until_s: the planned end of sending, on the monotonic clock.
        strain: the load on this process while it was sending.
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
        self.timeline = LatencyTimeline()
        self.waited_s = self.took_s = 0.0
        self.strain = GeneratorStrain(processor=0.0, loop_lag_s=0.0, send_lag_s=0.0, waited_s=0.0, took_s=0.0)
        self.start_s = self.last_s = self.until_s = time.monotonic()
        self.first_s = inf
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
        """The number of messages in flight."""
        return self.sent - self.answered - self.failures.total()

    async def run(self, rate: SendRate | float, start_s: float, *, inline: bool = False) -> None:
        """Send from `start_s` on the monotonic clock until the sending time is over. Then call `finish`.

        Args:
            rate: the schedule, or the number of seconds for which to send as fast as possible.
            inline: whether to send sequentially. This suits events, which do not wait for a reply.
        """
        self.start_s = start_s
        self.until_s = start_s + (rate.duration_s if isinstance(rate, SendRate) else rate)
        async with CpuSampler() as strain:
            try:
                if isinstance(rate, SendRate):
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
        """Wait for the messages in flight. By default, there is no time limit."""
        if self._under_way:
            await asyncio.wait(self._under_way, timeout=timeout_s)

    async def leave(self) -> None:
        """Cancel the messages in flight, so that the agents stop working on them."""
        cancel(*self._under_way)
        await self.finish(5.0)

    # -- a message -------------------------------------------------------------------------------------------------

    async def _spawned(self, number: int, due_s: float) -> None:
        """Send in a separate task, so that a slow reply does not delay the schedule."""
        if self._room.locked():
            began = time.monotonic()
            await self._room.acquire()
            self.waited_s += time.monotonic() - began
        else:
            await self._room.acquire()
        task = spawn(self._one(number, due_s), "load")
        self._under_way.add(task)
        task.add_done_callback(self._done)

    def _done(self, task: asyncio.Task[None]) -> None:
        self._under_way.discard(task)
        self._room.release()

    async def _one(self, number: int, due_s: float) -> None:
        if self._before is not None:
            self._before()
        sending = ScheduledMessage(number, due_s, time.monotonic())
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

    def ended(self, sending: ScheduledMessage, now: float) -> None:
        """Record a successful message."""
        latency_s = now - sending.due_s
        self.answered += 1
        self.first_s = min(self.first_s, now)
        self.last_s = max(self.last_s, now)
        self.late += latency_s > self.limit_s
        self.recent.append(latency_s)
        self.since_due.add(latency_s)
        self.since_sent.add(now - sending.sent_s)
        self.timeline.add(sending.due_s - self.start_s, latency_s)

    def failed(self, sending: ScheduledMessage, error: AgentBusError) -> None:
        """Record a failed message."""
        kind = type(error).__name__
        self.failures[kind] += 1
        self.said.setdefault(kind, str(error))
        self.late += 1
        self.timeline.fail(sending.due_s - self.start_s)
