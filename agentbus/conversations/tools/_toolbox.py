"""Collects the local and remote tools of one turn, and dispatches the model's calls to them."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from hashlib import sha256
from typing import Any

from ..._lowlevel import record_activity
from ..._model_and_tool_metrics import tool_call
from ..._text._strings import clip
from ...agents._handler_context import Context
from .._chat_types import Call, ToolDefinition
from ._call_attempt import ToolFailed
from ._codec import NAME
from ._function_tool import FunctionTool, Tool, as_tool
from ._remote_tools import AgentTool, ToolQuery, find
from ._result_formatting import SECRET, FailureText, has_secrets
from ._tool_call_approval import desk_for

type Given = Tool | ToolQuery | Callable[..., Any]
"""The values that ``tools=`` accepts."""


class Toolbox:
    """The tools that a model can call during a turn. Create it with `toolbox`.

    Attributes:
        offers: The uniquely named definitions that the model receives.
    """

    def __init__(self, tools: Mapping[str, Tool]) -> None:
        self._tools = tools
        self.offers: Sequence[ToolDefinition] = [replace(tool.offer, name=name) for name, tool in tools.items()]

    def hints(self, name: str) -> Mapping[str, Any]:
        """Return the annotations of a tool, such as ``idempotentHint``."""
        tool = self._tools.get(name)
        if isinstance(tool, FunctionTool):
            return tool.marked.hints
        return tool.hints if isinstance(tool, AgentTool) else {}

    def is_remote(self, name: str) -> bool:
        """Return whether a tool runs in another handler, which its caller reaches with a request."""
        return isinstance(self._tools.get(name), AgentTool)

    async def call(self, call: Call, ctx: Context) -> str:
        """Run a tool call, and return its result or an error message as text for the model."""
        return str(await self._result(call, ctx))

    async def _result(self, call: Call, ctx: Context) -> str:
        """Like `call`, but a failure keeps its subclass of `FailureText`."""
        tool = self._tools.get(call.name)
        if tool is None:
            tool_names = ", ".join(self._tools) or "none"
            return f"There is no tool {clip(call.name, 80)!r}. The tools are: {tool_names}."
        secret = has_secrets(tool.offer)
        with record_activity(ctx, f"calls {call.name}", arguments=SECRET if secret else call.arguments) as facts:
            result = await _metered(tool, call.arguments, ctx)
            fact_name = "error" if isinstance(result, FailureText) else "result"
            facts[fact_name] = SECRET if secret else str(result)
        return result


async def _metered(tool: Tool, arguments: str, ctx: Context) -> str:
    """Call a tool, and count the call unless the tool does that itself."""
    if isinstance(tool, FunctionTool | AgentTool):
        return await tool.call(arguments, ctx)
    with tool_call(ctx, tool.offer.name) as call:
        result = await tool.call(arguments, ctx)
        call.content = {} if has_secrets(tool.offer) else {"arguments": arguments, "result": result}
        if isinstance(result, FailureText):
            call.fail(ToolFailed())
    return result


async def toolbox(ctx: Context, given: Iterable[Given]) -> Toolbox:
    """Build a `Toolbox` from tools, and from the results of `wanted` searches.

    Equally named tools of several agents become ``AGENT_NAME``. In other conflicts, the later name gets a numeric
    suffix.

    Raises:
        DefinitionError: An item of `given` is not a tool.
        ConfigurationError: A tool needs an approval, but the node does not host an `Approvals` agent.
        NotConnected, Closed, DeadlineExceeded: The search could not be sent.
    """
    asked = list(given)
    queries = list(dict.fromkeys(each for each in asked if isinstance(each, ToolQuery)))
    results = await asyncio.gather(*(find(ctx, query.text, agent=query.agent) for query in queries))
    found = dict(zip(queries, results, strict=True))
    tools: list[Tool] = []
    for each in asked:
        tools += found[each] if isinstance(each, ToolQuery) else [as_tool(each)]
    for tool in tools:
        if isinstance(tool, FunctionTool) and tool.marked.approval is not None:
            desk_for(tool.marked.approval, tool.offer.name, ctx)
    return Toolbox(named(tools))


def named(tools: Iterable[Tool]) -> dict[str, Tool]:
    """Give each tool a unique name for the model, and leave out repetitions. See `toolbox`."""
    distinct: dict[object, Tool] = {}
    for tool in tools:
        if isinstance(tool, AgentTool):
            distinct.setdefault((tool.agent, tool.name), tool)
        elif tool not in distinct.values():
            distinct[id(tool)] = tool
    owners = Counter(tool.name for tool in distinct.values() if isinstance(tool, AgentTool))
    found: dict[str, Tool] = {}
    for tool in distinct.values():
        name = _prefixed(tool) if isinstance(tool, AgentTool) and owners[tool.name] > 1 else tool.offer.name
        found[_own(name, found)] = tool
    return found


def _prefixed(tool: AgentTool) -> str:
    name = f"{tool.agent}_{tool.name}"
    if NAME.fullmatch(name):
        return name
    return f"{re.sub('[^A-Za-z0-9_-]', '_', name)[:55]}_{sha256(name.encode()).hexdigest()[:8]}"


def _own(name: str, taken: Mapping[str, Tool]) -> str:
    """The name, with a number if it is taken."""
    own, number = name, 1
    while own in taken:
        number += 1
        own = f"{name[:60]}_{number}"
    return own
