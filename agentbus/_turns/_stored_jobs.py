"""Implements `stored_job`, which is a durable method whose only step delegates its request."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

from google.protobuf.message import Message

from ..agents._behavior_collection import Rpc, UnnamedHandler
from ..agents._decorator_validation import check_type
from ..agents._decorators import rpc
from ..agents._handler_context import Context
from ..agents._middleware import Middleware
from ..agents._send_argument_validation import check_team, is_number, rule_of
from ..bidding._award_rules import AwardRule
from ..bidding._terms import invalid
from ..errors import AgentBusError, DeadlineExceeded, DefinitionError

LONGEST_OFFER_S = 7 * 86400.0
"""The deadline of one offer of a job that has no deadline, because the bidders need a finite value."""
CONCURRENCY = 256


def stored_job[Q: Message, R: Message](
    job: type[Q],
    result: type[R],
    *,
    award: AwardRule | None = None,
    value: float | None = None,
    team: str = "",
    deadline_s: float | None = None,
    priority: str | Callable[[Q], int] | None = None,
    tenant: str | Callable[[Q], str | int] | None = None,
    concurrency: int = CONCURRENCY,
    middleware: tuple[Middleware, ...] = (),
) -> Rpc[Q, R]:
    """Declare a method that stores each job, and puts it out to bid until the job has a result.

    A job of `Context.delegate` ends with its buyer's process. A stored job is a durable turn, so it waits for workers,
    survives crashes and deployments, and has a handle::

        class Office(Agent):
            deliver = stored_job(Delivery, Receipt)

        job = await node.submit(Office.deliver, Delivery(to_km=6.0), to="office", id="p7")
        receipt = await job.result()

    If the buyer dies, another copy of the agent offers the job again, and the winner gets the same
    `Context.idempotency_key`. See docs/guides/jobs.md#stored-jobs.

    Args:
        job, result: The message classes of the bidders' method.
        award, value, team: As for `Context.negotiate`.
        deadline_s: The seconds from the storage of a job until it fails without a result. By default, there is no
            deadline.
        concurrency: How many jobs each copy of the agent has on offer or in progress. Further jobs wait in the log.
        priority, tenant, middleware: As for `rpc`.
    """
    check_type(job, "stored_job")
    check_type(result, "stored_job")
    _check_terms(award, value, team, deadline_s)
    terms: dict[str, Any] = {"award": award, "value": value, "team": team}

    async def method(_: object, request: Q, ctx: Context) -> R:
        async def offer() -> R:
            left_s = LONGEST_OFFER_S if deadline_s is None else _time_left_s(ctx, deadline_s)
            return await ctx.delegate(request, result, deadline_s=left_s, **terms)

        return await ctx.step("job", offer, patience_s=deadline_s)

    declare = rpc(
        job, result, durable=True, priority=priority, tenant=tenant, concurrency=concurrency, middleware=middleware
    )
    return cast("Rpc[Q, R]", _UnnamedMethod(method, declare))


def _check_terms(award: object, value: object, team: object, deadline_s: Any) -> None:
    """Report at import what would otherwise fail each job."""
    try:
        rule_of(award)
        check_team(team)
    except AgentBusError as error:
        raise DefinitionError(f"stored_job: {error}") from None
    if value is not None and (wrong := invalid("value", value)):
        raise DefinitionError(f"stored_job: {wrong}")
    if deadline_s is not None and not (is_number(deadline_s) and 0 < deadline_s <= LONGEST_OFFER_S):
        raise DefinitionError(
            f"stored_job: deadline_s={deadline_s!r} is invalid. Pass a duration of up to seven days in seconds, or "
            "leave it out."
        )


def _time_left_s(ctx: Context, deadline_s: float) -> float:
    """Each delivery has the storage time of the turn's event, so only a retry of a failed job moves its deadline."""
    assert ctx.delivery is not None
    if (left_s := ctx.delivery.stored_s + deadline_s - ctx.clock()) > 0:
        return left_s
    error = DeadlineExceeded(
        f"the stored job has no result after {deadline_s:g} s. Add bidders, or raise deadline_s=, and retry the job."
    )
    error.retryable = False  # The step must not wait any longer.
    raise error


class _UnnamedMethod(UnnamedHandler):
    """Replaces itself with a durable method once its class provides the name, which `rpc` needs."""

    def __init__(self, function: Any, declare: Any) -> None:
        self._function = function
        self._declare = declare

    def __set_name__(self, owner: type, name: str) -> None:
        self.name = name
        self._function.__name__ = name
        self._function.__qualname__ = f"{owner.__qualname__}.{name}"
        self._function.__module__ = owner.__module__
        method = self._declare(self._function)
        setattr(owner, name, method)
        method.__set_name__(owner, name)
