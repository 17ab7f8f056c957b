"""Warns when the id of ``publish(id=...)`` probably does not do what its publisher expects."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ...observability._loggers import LogRateLimiter
from .._bus import Bus

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger

EVERY_S = 60.0
CHANGED = "an event has a known id, but a different sender or different content"
_USE_A_REQUEST = "To change an entity once, send request(id=...) with the same content each time."


class ChosenIdWarnings:
    """Logs each warning at most every `EVERY_S` for each agent and type. Get it with `Bus.shared`."""

    def __init__(self, bus: Bus) -> None:
        self._limiter = LogRateLimiter(bus.loop, EVERY_S)

    def changed(self, log: FilteringBoundLogger, agent: str, type_name: str, effect: str, **fields: str) -> None:
        """Report an event that differs from an earlier event with its id. `effect` is what happens to the event."""
        if count := self._limiter.due((effect, agent, type_name)):
            remedy = f"Use each id for one event only. {_USE_A_REQUEST}"
            log.warning(CHANGED, type=type_name, effect=effect, **fields, count=count, remedy=remedy)
