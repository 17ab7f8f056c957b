"""Open-loop scheduling, in which each message is due at a fixed time regardless of earlier messages.

A late message is sent at once and never skipped, so its latency includes the delay. Messages that are still unsent half
a second after the end of the schedule are only counted.
"""

from __future__ import annotations

import asyncio
import signal
import time
from collections.abc import Callable, Coroutine
from types import TracebackType
from typing import Any, Self

from .._concurrency._platform import require_unix
from ._send_rate_profiles import SendRate

BREATH_S = 0.001
"""Seconds for which late messages are sent back to back before yielding to the event loop."""
GRACE_S = 0.5
"""Seconds after the end of the schedule during which late messages are still sent."""
SendDue = Callable[[int, float], Coroutine[Any, Any, None]]
"""Sends a message, given its number and its due time on the monotonic clock."""


class Alarm:
    """A timer that is accurate to tens of microseconds.

    Event loop timers round to a millisecond, which is longer than a typical reply takes. This timer uses SIGALRM, so a
    process can have only one, in its main thread.
    """

    def __init__(self) -> None:
        require_unix("a load test at a fixed rate", "Set the number of concurrent requests instead")
        self._loop = asyncio.get_running_loop()
        self._waiter: asyncio.Future[None] | None = None

    def __enter__(self) -> Self:
        self._loop.add_signal_handler(signal.SIGALRM, self._ring)
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        signal.setitimer(signal.ITIMER_REAL, 0.0)
        self._loop.remove_signal_handler(signal.SIGALRM)

    def _ring(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def until(self, when_s: float) -> None:
        """Wait until `when_s` on the monotonic clock. It never returns early."""
        while (delay := when_s - time.monotonic()) > 0:
            self._waiter = self._loop.create_future()
            signal.setitimer(signal.ITIMER_REAL, max(delay, 1e-5))
            await self._waiter


async def by_schedule(send: SendDue, rate: SendRate, *, start_s: float) -> tuple[int, int]:
    """Send at a rate, from `start_s` on the monotonic clock until the schedule ends.

    Returns:
        The number of messages that were due, and the number that were sent before `GRACE_S` ran out.
    """
    due = rate.due
    sent, turn_s = 0, start_s
    end = start_s + rate.duration_s
    with Alarm() as alarm:
        while sent < due:
            when = start_s + rate.when_s(sent)
            now = time.monotonic()
            if now < when:
                await alarm.until(when)
                turn_s = time.monotonic()
            elif now > end + GRACE_S:
                break
            elif now - turn_s > BREATH_S:
                await asyncio.sleep(0)
                turn_s = time.monotonic()
            await send(sent, when)
            sent += 1
        await alarm.until(end)
    return due, sent


async def as_fast_as_possible(send: SendDue, *, width: int, start_s: float, duration_s: float) -> int:
    """Send for a fixed time with `width` messages in flight. Each message is due at the moment it is sent.

    Returns:
        The number of messages sent.
    """
    sent, turn_s = 0, start_s
    end = start_s + duration_s

    async def lane() -> None:
        nonlocal sent, turn_s
        while (now := time.monotonic()) < end:
            number, sent = sent, sent + 1
            await send(number, now)
            if time.monotonic() - turn_s > BREATH_S:
                await asyncio.sleep(0)
                turn_s = time.monotonic()

    await asyncio.sleep(max(0.0, start_s - time.monotonic()))
    async with asyncio.TaskGroup() as lanes:
        for _ in range(width):
            lanes.create_task(lane())
    return sent
