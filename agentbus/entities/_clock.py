"""Estimates the broker's time, which is the only time that entities store. Does no I/O."""

from __future__ import annotations

from collections.abc import Callable

from ..messaging._durable._rewinds import CLOCK_TOLERANCE_S


class BrokerClock:
    """Continues the broker's last reported time with the loop's clock, and ignores the node's wall clock."""

    def __init__(self, loop_time: Callable[[], float]) -> None:
        self._loop_time = loop_time
        self._offset_s = 0.0  # the broker's time minus the loop's time
        self._round_trip_s = 0.0  # The estimate may be behind by this much.

    def observe(self, time_s: float, asked_s: float) -> None:
        """Take the time from a reply that has just arrived. `asked_s` is the loop time of the question."""
        self._offset_s = time_s - self._loop_time()
        self._round_trip_s = self._loop_time() - asked_s

    def now(self) -> float:
        """Return the estimate, as a Unix time."""
        return self._loop_time() + self._offset_s

    def latest(self) -> float:
        """Return the latest plausible time. A later one has come from a clock that was set back since."""
        return self.now() + self._round_trip_s + CLOCK_TOLERANCE_S
