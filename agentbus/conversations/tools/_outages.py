"""Repeats the tool call of a durable turn during an outage, if it has not started or declares that this is harmless.

An error text would become the call's stored result, and the model could give up an approved call.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from ..._lowlevel import attempt_at, current_call
from ..._lowlevel.storage import TurnContext, step_path
from ..._support._failure_classification import FailureKind, classify
from ...agents._handler_context import Context
from ...errors import Busy, DeadlineExceeded, error_text
from .._outages import outage_wait


class ToolOutage(Busy):
    """A call of a durable turn has no result, and may be repeated under its key."""


def is_harmless_to_repeat(hints: Mapping[str, Any]) -> bool:
    """Return whether a tool's annotations allow agentbus to repeat a call."""
    return bool(hints.get("idempotentHint") or hints.get("readOnlyHint"))


def is_durable_call() -> bool:
    """Return whether a durable turn, in this agent or in the calling agent, makes the running call."""
    call = current_call()
    return call is not None and call.durable


def interrupts_call(error: BaseException) -> bool:
    """Return whether an error is an outage that must not become the result of the running call."""
    return is_durable_call() and classify(error).kind is FailureKind.OUTAGE


def raise_if_desk_is_unavailable(tool: str, error: Exception) -> None:
    """Raise `ToolOutage` if the wait for an approval has ended without a decision or an expiry."""
    if interrupts_call(error) and not isinstance(error, DeadlineExceeded):
        raise ToolOutage(f"{tool} cannot be approved at present: {error_text(error)}") from error


def waiting_for_agents(timeout_s: float) -> AbstractContextManager[object]:
    """Let the requests of a tool wait for absent agents. Half of its timeout remains for handling their errors."""
    call = current_call()
    if call is None or not call.durable:
        return nullcontext()
    return attempt_at(call._replace(resend_until_s=asyncio.get_running_loop().time() + timeout_s / 2))


async def outlasting_outages(ctx: Context, name: str, attempt: Callable[[], Awaitable[str]], timeout_s: float) -> str:
    """Repeat an attempt after each `ToolOutage`. A caller that waits gets that error after the tool's `timeout_s`."""
    wait = outage_wait(ctx, f"the tool {name}", timeout_s)
    if wait is None:
        return await attempt()
    while True:
        if wait.attempts and isinstance(ctx, TurnContext):
            ctx.steps.rewind(step_path())  # The tool's own steps must keep their results and their keys.
        try:
            result = await attempt()
        except ToolOutage as error:
            if not wait.attempts:
                wait.reset()  # The outage starts now, because a lost call has taken its whole timeout.
            if not await wait.pause(error):
                raise
        except Exception:
            wait.reset()  # After a pending approval, the next outage has its own time.
            raise
        else:
            wait.reset()
            return result
