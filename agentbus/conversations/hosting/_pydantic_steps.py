# pyright: reportPrivateUsage=false
"""The formats in which a journal stores the model answers and tool results of Pydantic AI."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from pydantic import TypeAdapter
from pydantic_ai import messages as native
from pydantic_ai.exceptions import ApprovalRequired, ModelRetry, ToolFailed

from ..._lowlevel import current_call
from ..._lowlevel.storage import call_digest
from .._outages import rewinding
from ..tools._earlier_calls import reference_in_view
from ..tools._retried_calls import OutcomeStillUnknown, ToolRequest
from ._own_tools import outlasting_in, own_call
from ._pydantic_messages import MESSAGES
from ._spawned_code import mark_start
from ._turn import HostedTurn

RESULT = TypeAdapter[Any](native.ToolReturn)

RunStep = Callable[[Callable[[], Awaitable[Any]]], Awaitable[Any]]
"""Awaits a function as the next step, or returns the stored result of that step."""


async def recorded_answer(
    turn: HostedTurn, step: RunStep, ask: Callable[[], Awaitable[native.ModelResponse]]
) -> native.ModelResponse:
    """Make a model request as a step."""
    outcomes: list[native.ModelResponse | Exception] = []

    async def encoded() -> str | None:
        try:
            response = await ask()
        except Exception as error:
            outcomes.append(error)
            return None
        outcomes.append(response)
        return MESSAGES.dump_json([response]).decode()

    # A replay skips the failed attempts, because it cannot restore their exceptions for the framework's retries.
    while (stored := await step(encoded)) is None and not outcomes:
        pass
    outcome = outcomes[0] if outcomes else MESSAGES.validate_json(str(stored))[0]
    if isinstance(outcome, Exception):
        raise outcome
    assert isinstance(outcome, native.ModelResponse)
    if not outcomes:
        turn._costs.tokens += outcome.usage.total_tokens
        turn._costs.input_tokens += outcome.usage.input_tokens
    return outcome


async def recorded_result(turn: HostedTurn, step: RunStep, call: Callable[[], Awaitable[Any]]) -> Any:
    """Make a tool call as a step. The exceptions with which a tool answers its model count as results."""
    if not turn.durable:
        return await step(call)
    results: list[Any] = []
    errors: list[Exception] = []

    async def encoded() -> tuple[str, str]:
        try:
            results.append(await call())
        except (ModelRetry, ToolFailed) as error:
            return "retry" if isinstance(error, ModelRetry) else "failed", error.message
        except ApprovalRequired as error:
            errors.append(error)
            return "approval", ""
        is_whole = type(results[0]) is native.ToolReturn
        return "result", RESULT.dump_json(results[0] if is_whole else native.ToolReturn(results[0])).decode()

    kind, text = await step(encoded)
    if kind == "approval":
        raise errors[0] if errors else ApprovalRequired()
    if kind != "result":
        raise ModelRetry(text) if kind == "retry" else ToolFailed(text)
    return results[0] if results else RESULT.validate_json(text)


async def retryable_call(
    turn: HostedTurn,
    name: str,
    arguments: dict[str, Any],
    call_id: str | None,
    call: Callable[[], Awaitable[Any]],
    *,
    is_step: bool = False,
) -> Any:
    """Call an agent's own tool. Pydantic AI reports its timeouts as `ModelRetry` too."""
    key = current_call()
    assert key is not None
    identity = call_digest(dict, (arguments,), agent=None).hex() or key.key  # Other arguments cannot be compared.
    request = ToolRequest(name, identity, reference_in_view(name, call_id or ""), is_step=is_step)

    async def attempt() -> Any:
        async with own_call(turn, request) as started:
            mark_start()
            try:
                return await call()
            except (ModelRetry, ToolFailed) as error:
                started.failed(error.__cause__ or error.__context__ or error)
                raise

    try:
        return await outlasting_in(
            turn, f"the tool {name}", rewinding(turn.ctx, attempt), excluded=(ModelRetry, ToolFailed)
        )
    except OutcomeStillUnknown as refusal:
        return str(refusal)
