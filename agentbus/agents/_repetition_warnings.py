"""Warns when work outside a durable turn may lose or repeat an effect."""

from __future__ import annotations

from .. import _upward as upward
from ..messaging._bus import Bus
from ..messaging._encoding._sent._model import DEFAULT_RECEIPT_S
from ..observability._loggers import LogRateLimiter

WARN_EVERY_S = 60.0


class RepetitionWarnings:
    """Limits the rate of the warnings of one node. Get it with `Bus.shared`."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._limiter = LogRateLimiter(bus.loop, every_s=WARN_EVERY_S)

    def check_age(self, log: upward.FilteringBoundLogger, agent: str, behavior: str, first_s: float) -> None:
        """Warn of a late repetition. `first_s` is the earliest possible Unix time of the first attempt, or 0."""
        age_s = self._bus.clock_us() / 1e6 - first_s
        if first_s and age_s > DEFAULT_RECEIPT_S and (count := self._limiter.due(("late", agent, behavior))):
            log.warning(
                "a handler may be running again after more than a day, when the receipts of its earlier messages may "
                "have expired. Check whether these messages have taken effect twice",
                behavior=behavior,
                hours=round(age_s / 3600),
                count=count,
            )
