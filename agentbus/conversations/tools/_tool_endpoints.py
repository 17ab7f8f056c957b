"""The behaviors that `@tool` brings to its agent: other agents find the tools, and call them."""

from __future__ import annotations

import inspect
import re
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import aclosing
from typing import Any

from ...agents._agent import Agent
from ...agents._behavior_specs import AT_ONCE
from ...agents._context import Context
from ...agents._decorators import rpc
from ...agents._registration import Rpc
from ...errors import SchemaMismatch
from ._approvals import together
from ._codec import LONGEST_S, CallTool, FindTools, FoundTools, ToolResult, encode
from ._function_tool import FunctionTool
from ._tool_spec import Marked, marked

_WORD = re.compile(r"[^\W_]+")


@rpc(FindTools, FoundTools, concurrency=AT_ONCE)
async def find_tools(self: Agent, asked: FindTools, ctx: Context) -> FoundTools:
    """Tells other agents of this agent's tools."""
    about = f"{ctx.me} {self.description}"
    fitting = (tool for tool in tools_of(self) if fits(asked.text, about, tool.marked))
    return FoundTools(tools=[encode(tool.offer, _longest_s(tool.marked)) for tool in fitting])


def _last(parts: Sequence[ToolResult]) -> ToolResult:
    return parts[-1]


@rpc(CallTool, ToolResult, concurrency=AT_ONCE, join=_last)
async def call_tool(self: Agent, call: CallTool, ctx: Context) -> AsyncIterator[ToolResult]:
    """Calls one of this agent's tools for another agent."""
    found = next((tool for tool in tools_of(self) if tool.offer.name == call.name), None)
    if found is None:
        raise SchemaMismatch(f"agent {ctx.me!r} has no tool {call.name!r}")
    session = f"{ctx.sender}/{call.session}" if call.session else ""
    async with aclosing(together(session, [found.call(call.arguments, ctx)])) as pieces:
        async for piece in pieces:
            yield ToolResult(waits_for=piece) if isinstance(piece, str) else ToolResult(text=piece[0])


BEHAVIORS: dict[str, Rpc[Any, Any]] = {"find_tools": find_tools, "call_tool": call_tool}


def _longest_s(tool: Marked) -> float:
    """Seconds that a call may take. A person may take any time until the turn's deadline."""
    return tool.timeout_s if tool.approval is None else LONGEST_S


def tools_of(agent: Agent) -> Iterator[FunctionTool]:
    """The agent's methods that are marked with `@tool`, base classes' first."""
    for name in dict.fromkeys(name for base in reversed(type(agent).__mro__) for name in vars(base)):
        member = inspect.getattr_static(type(agent), name)
        told = marked(member) if inspect.isfunction(member) else None
        if told is not None:
            yield FunctionTool(getattr(agent, name), told)


def fits(text: str, agent: str, tool: Marked) -> bool:
    """Whether each word of the text begins a word of the tool's name, tags or description, or of `agent`, what is said
    of its agent."""
    there = _words(" ".join((agent, tool.offer.name, *tool.tags, tool.offer.description)))
    return all(any(word.startswith(wanted) for word in there) for wanted in _words(text))


def _words(text: str) -> set[str]:
    return {word.lower() for word in _WORD.findall(text)}
