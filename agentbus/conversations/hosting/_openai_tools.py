# pyright: reportPrivateUsage=false
"""Gives each call of a function tool of the OpenAI Agents SDK its own key, and compares it with the earlier calls.

The SDK's hooks do not enclose a call, and the SDK converts a tool's error into text for the model. The functions that
invoke a tool and that convert its error are therefore wrapped, which also covers handoffs and agents that are used as
tools. The wrappers do nothing outside of a hosted run.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from functools import wraps
from typing import Any, cast

from agents import FunctionTool
from agents import tool as sdk_tool
from agents.run_internal import tool_execution

from ..._support._variable_block import VariableBlock
from ..tools._argument_equality import canonical_arguments
from ..tools._earlier_calls import reference_in_view
from ..tools._retried_calls import OutcomeStillUnknown, ToolRequest
from ._own_tools import own_call
from ._turn import CURRENT, HostedTurn
from ._work_scopes import next_scope

HOSTED_RUN: ContextVar[HostedTurn | None] = ContextVar("agentbus_openai_run", default=None)
"""The turn whose agent is written with the SDK."""
_errors: ContextVar[list[BaseException] | None] = ContextVar("agentbus_openai_tool_errors", default=None)
"""Collects the error of the running call, which the SDK does not raise."""


class RemoteInvoker:
    """Calls a tool of agentbus, whose calls `HostedTurn._call` records."""

    def __init__(self, turn: HostedTurn, name: str) -> None:
        self._turn = turn
        self._name = name

    async def __call__(self, context: Any, arguments: str) -> str:
        return await self._turn._call(self._turn._box, self._name, arguments, context.tool_call_id)


async def _invoke_own(turn: HostedTurn, invoke: Callable[..., Awaitable[Any]], options: dict[str, Any]) -> Any:
    tool: FunctionTool = options["function_tool"]
    identity = canonical_arguments(options["arguments"], tool.params_json_schema)
    request = ToolRequest(tool.qualified_name, identity, reference_in_view(tool.name, options["context"].tool_call_id))
    errors: list[BaseException] = []
    has_timed_out = tool.timeout_seconds is not None
    result = None

    def returned_in_time() -> None:
        nonlocal has_timed_out
        has_timed_out = False
        if report := options.get("on_timed_return"):
            report()

    try:
        with next_scope(request.name, identity).entered():
            async with own_call(turn, request) as started:
                with VariableBlock(_errors, errors):
                    result = await invoke(**options | {"on_timed_return": returned_in_time})
                if has_timed_out:
                    errors.append(TimeoutError())
                if errors:
                    started.failed(errors[-1])
                    raise errors[-1]  # `own_call` must see the call fail.
    except OutcomeStillUnknown as refusal:
        return sdk_tool._FunctionToolInvocationResult(str(refusal), is_sdk_generated_error=True)
    except Exception as error:
        if result is None or error not in errors:
            raise
    return result


def _record_tool_calls() -> None:
    invoke = sdk_tool._invoke_function_tool_with_metadata
    convert_error = sdk_tool.maybe_invoke_function_tool_failure_error_function

    @wraps(invoke)
    async def invoked(**options: Any) -> Any:
        turn = HOSTED_RUN.get()
        is_remote = isinstance(options["function_tool"].on_invoke_tool, RemoteInvoker)
        if turn is None or turn is not CURRENT.get() or is_remote:
            return await invoke(**options)
        return await _invoke_own(turn, invoke, options)

    @wraps(convert_error)
    async def converted(**options: Any) -> str | None:
        if (errors := _errors.get()) is not None:
            errors.append(options["error"])
        return await convert_error(**options)

    cast("Any", tool_execution)._invoke_function_tool_with_metadata = invoked
    cast("Any", sdk_tool).maybe_invoke_function_tool_failure_error_function = converted


_record_tool_calls()
