"""Warns of steps and sleeps that may not behave as their author expects."""

from __future__ import annotations

from ..agents._handler_context import Context, bus_of
from ..messaging._bus import Bus
from ..observability._loggers import LogRateLimiter


class StepWarnings:
    """Logs rate-limited warnings about one turn. `ctx` is the context of the event that has delivered the turn."""

    def __init__(self, ctx: Context, turn: str) -> None:
        self._ctx = ctx
        self._turn = turn

    def timeout_around_sleep(self) -> None:
        self._warn(
            "a turn sleeps within a timeout, so it keeps its slot, and a replay starts the timeout again. Limit the "
            "number of sleeps instead, or use asyncio.wait with a task that runs ctx.sleep as the deadline"
        )

    def lost_error_class(self, name: str) -> None:
        self._warn(
            "the class of a step's error cannot be restored, so an except clause for that class does not match. If "
            "the class was renamed or moved, keep its old name as an alias. Otherwise, catch the error inside the step",
            error_class=name,
        )

    def lost_result_class(self, step: str, name: str) -> None:
        if bus_of(self._ctx).shared(_rate_limiter).once(("lost result class", self._ctx.me, name)):
            self._ctx.log.warning(
                "a step returns a plain string, number or list instead of its declared class, because the whole "
                "result is valid JSON. To keep the class, return the value in a field of a dataclass",
                step=step,
                result_class=name,
            )

    def _warn(self, text: str, **fields: str) -> None:
        ctx = self._ctx
        behavior = ctx.topic.rpartition(".")[2]
        if count := bus_of(ctx).shared(_rate_limiter).due((text, ctx.me, behavior)):
            ctx.log.warning(text, behavior=behavior, turn=self._turn, count=count, **fields)


def _rate_limiter(bus: Bus) -> LogRateLimiter:
    return LogRateLimiter(bus.loop)
