"""A retry loop that logs an outage once when it starts, and once when it ends."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING, Literal, NoReturn

from ..observability._grace_period import GracePeriod, is_interruption

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger


@dataclass
class OutageLog:
    """Logs the first of a series of failures, and the success that ends the series.

    If a restart of a server can explain the failures, the first one is logged as ``info``. The problem is then logged
    again with its own level if it outlasts the grace period.

    Attributes:
        problem: The log event of the first failure, such as "the log cannot be written".
        level: The level of that event. The recovery is logged as ``info``.
        failures: The number of failures since the last success.
    """

    log: FilteringBoundLogger
    problem: str
    level: Literal["warning", "error"] = "warning"
    failures: int = 0
    _grace: GracePeriod = field(default_factory=GracePeriod, init=False)
    _reported: bool = field(default=False, init=False)  # whether this series was logged with `level`

    def failed(self, error: BaseException, **fields: object) -> None:
        """Count a failure, and log it with `fields` if it starts an outage."""
        fields = {"error": str(error), **fields}
        if is_interruption(error) and self._grace.tolerates():
            if not self.failures:
                self.log.info(self.problem, **fields)
        elif not self._reported:
            self._reported = True
            getattr(self.log, self.level)(self.problem, **fields)
        self.failures += 1

    def ended(self) -> None:
        """Record a success, and log it if it ends an outage."""
        if self.failures:
            self.log.info("recovered", problem=self.problem, failures=self.failures)
            self._grace.reset()
            self._reported = False
        self.failures = 0


async def retry[T, E: Exception](
    attempt: Callable[[], Awaitable[T]],
    errors: type[E] | tuple[type[E], ...],
    delay_s: float | Callable[[int], float],
    *,
    timeout_s: float = inf,
    only_if: Callable[[E], object] | None = None,
    on_retry: Callable[[E], object] | None = None,
    outage: OutageLog | None = None,
) -> T:
    """Call `attempt` until it succeeds, and return its result. An error that is not retried is raised unchanged.

    Args:
        attempt: Makes one attempt.
        errors: The errors that are retried.
        delay_s: The delay after a failure, or a function of the number of earlier delays, such as `backoff_s`.
        timeout_s: A failure after this time is not retried. A running attempt is not interrupted.
        only_if: Returns whether an error is retried.
        on_retry: Receives each error that is retried, before the delay.
        outage: Logs the failures. Leave it out if they are reported elsewhere, as a lost connection is.
    """
    now = asyncio.get_running_loop().time
    deadline_s, step = now() + timeout_s, 0
    while True:
        try:
            result = await attempt()
        except errors as error:
            if now() >= deadline_s or (only_if and not only_if(error)):
                raise
            if outage:
                outage.failed(error)
            if on_retry:
                on_retry(error)
        else:
            if outage:
                outage.ended()
            return result
        await asyncio.sleep(delay_s(step) if callable(delay_s) else delay_s)
        step += 1


async def repeat[E: Exception](
    work: Callable[[], Awaitable[object]],
    errors: type[E] | tuple[type[E], ...],
    delay_s: float,
    *,
    outage: OutageLog | None = None,
) -> NoReturn:
    """Call `work` now, and again `delay_s` after each time that it returns or raises one of `errors`."""
    while True:
        await retry(work, errors, delay_s, outage=outage)
        await asyncio.sleep(delay_s)
