"""Turns a method with `@cron` into a durable method, and a background task that submits its turns."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine
from functools import cache, wraps
from types import new_class
from typing import Any
from zoneinfo import ZoneInfo

from google.protobuf.empty_pb2 import Empty

from ..._support._message_limits import STREAMING_CONCURRENCY
from ..._turns._durable_rpc import DurableRpc
from ...agents._behavior_collection import MARK, Rpc, add
from ...agents._behavior_specs import CRON_PACKAGE, LifespanSpec, RpcSpec
from ...agents._decorator_validation import check_brackets, check_method, check_stuck_after, usage_example
from ...agents._handler_context import Context
from ...declared._message_base_class import Message
from ...errors import ConfigurationError, DefinitionError
from ...storage.turns._model import not_from_schedule
from .._model import Schedule
from .._schedules import cron_schedule, next_occurrence
from ._scheduler import CronScheduler

EXAMPLE = '@cron("30 2 * * *", timezone="Europe/Berlin")'

type CronMethod[A] = Callable[[A, Context], Coroutine[Any, Any, None]]


@usage_example(EXAMPLE)
def cron[A](
    expression: str, *, timezone: str | ZoneInfo = "UTC", stuck_after_s: float | None = None
) -> Callable[[CronMethod[A]], Rpc[Any, Empty]]:
    """Marks a method that runs by the calendar, once in the whole fleet: ``async def name(self, ctx)``.

    An `every` method runs in each copy of an agent, and forgets its progress in a crash. A run of this method is a
    durable turn instead, so one copy starts it, and any copy continues it from its last step::

        @cron("30 2 * * *", timezone="Europe/Berlin")
        async def report(self, ctx: Context) -> None:
            await ctx.step("send", send_report, ctx.due_s)

    Runs never overlap. The times that pass during downtime or during an earlier run are merged into one run, and
    `Context.occurrences` counts them. The turn's id is `Context.due_s` in UTC, as in ``2030-01-31T01:30:00Z``.
    Removing the decorator ends the schedule. See docs/guides/schedules.md.

    Args:
        expression: The minute, hour, day, month and weekday.
        timezone: The IANA name of the zone in which the expression is evaluated.
        stuck_after_s: As for `rpc`.

    Raises:
        DefinitionError: The expression or the time zone is invalid.
    """
    check_brackets(expression, "cron", EXAMPLE)

    def mark(function: CronMethod[A]) -> Rpc[Any, Empty]:
        where = check_method(function, "cron", 1, "async def name(self, ctx) -> None")
        if hasattr(function, MARK):
            raise DefinitionError(f"@cron at {where}: the method is already another behavior. Write two methods.")
        if not function.__name__.isascii():
            raise DefinitionError(f"@cron at {where}: the method needs a name of ASCII letters. Rename it.")
        try:
            schedule = cron_schedule(expression, timezone, "List the values instead.")
            next_occurrence(schedule, 0.0)
        except ConfigurationError as error:
            raise DefinitionError(f"@cron at {where}: {error}") from None
        return CronRpc(function, schedule, check_stuck_after(where, "cron", stuck_after_s))

    return mark


@cache
def _request_type(method: str) -> type[Any]:
    """Return the request of a method's turns. An agent can have only one method for each type."""
    name = f"Due_{method}"
    body = {"__module__": __name__, "__qualname__": name, "__annotations__": {"due_s": float, "occurrences": int}}
    return new_class(name, (Message,), {"package": CRON_PACKAGE}, lambda names: names.update(body))


class CronRpc(DurableRpc[Any, Empty]):
    """The descriptor of a `cron` method."""

    def __init__(self, function: CronMethod[Any], schedule: Schedule, stuck_after_s: float | None) -> None:
        request = _request_type(function.__name__)
        spec = RpcSpec(
            name=function.__name__,
            type=request,
            reply=Empty,
            concurrency=STREAMING_CONCURRENCY,
            unread_s=None,
            durable=True,
            stuck_after_s=stuck_after_s,
        )

        @wraps(function)
        async def run(agent: object, due: Any, ctx: Context) -> Empty:
            await CronScheduler(ctx, spec, schedule).wait_for_other_runs(due.due_s)
            ctx._due = due.due_s, due.occurrences  # pyright: ignore[reportPrivateUsage]
            await function(agent, ctx)
            return Empty()

        @wraps(function)
        async def refuse(_: object, _due: Any, ctx: Context) -> AsyncIterator[Empty]:
            raise not_from_schedule(ctx.me, spec.name)
            yield  # The requests of a durable method are answered by a generator.

        async def submit_runs(_: object, ctx: Context) -> None:
            await CronScheduler(ctx, spec, schedule).run()

        super().__init__(run, spec, request, Empty, True)
        self._function = refuse  # A request must not take the id of a run.
        submit_runs.__name__ = f"_schedule_of_{spec.name}"
        add(submit_runs, LifespanSpec(name=submit_runs.__name__, beside=True))
        self._submit_runs = submit_runs

    def __set_name__(self, owner: type, name: str) -> None:
        super().__set_name__(owner, name)
        setattr(owner, self._submit_runs.__name__, self._submit_runs)

    def around(self, function: Any) -> Any:
        raise DefinitionError(f"{self.__name__} has its decorators in the wrong order. Write @cron(...) first.")
