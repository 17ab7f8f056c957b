"""Lets the model calls, tool calls and session writes of a durable turn wait out an outage, as a step does.

A caller that waits for the answer gets the error soon, and the turn fails. If the turn continued instead, a person who
asks again would cause the effects of both questions.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator

from .._lowlevel.storage import GIVEN_UP, OutageWait, TurnContext, is_outage, positional_step, step_path
from .._support._error_attributes import is_marked
from ..agents._handler_context import Context

MODEL = "the model"
"""The name of a model call's wait."""


def outage_wait(ctx: Context, name: str, awaited_s: float = 0.0) -> OutageWait | None:
    """Return the wait for an outage, or None outside a durable turn. `awaited_s` is its limit while a caller waits."""
    return OutageWait(ctx, name, awaited_patience_s=awaited_s) if isinstance(ctx, TurnContext) else None


async def outlasting[T](
    ctx: Context, name: str, attempt: Callable[[], Awaitable[T]], only_if: Callable[[Exception], bool] = is_outage
) -> T:
    """Repeat an attempt of a durable turn during an outage, unless a call within it has already waited."""
    wait = outage_wait(ctx, name)
    while True:
        try:
            result = await attempt()
        except Exception as error:
            has_waited = any(is_marked(each, GIVEN_UP) for each in causes(error))
            if wait is None or has_waited or not only_if(error) or not await wait.pause(error):
                raise
        else:
            if wait is not None:
                wait.reset()
            return result


def rewinding[T](ctx: Context, attempt: Callable[[], Awaitable[T]]) -> Callable[[], Awaitable[T]]:
    """Wrap the function of the running step, so that its inner steps keep their results and keys in each attempt."""

    def rewound() -> Awaitable[T]:
        if isinstance(ctx, TurnContext) and ctx.inner_steps and step_path():
            ctx.steps.rewind(step_path())
        return attempt()

    return rewound


def patient_step[T](ctx: Context, name: str, attempt: Callable[[], Awaitable[T]]) -> Awaitable[T]:
    """Run `outlasting` as a `positional_step`."""
    return positional_step(ctx, name, outlasting, ctx, name, attempt)


def causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an error and up to 15 errors that led to it."""
    for _ in range(16):
        if error is not None:
            yield error
            error = error.__cause__ or error.__context__
