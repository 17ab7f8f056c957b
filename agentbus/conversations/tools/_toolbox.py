"""The tools of one turn."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, TypeAlias

from ...agents._context import Context
from ...messaging._serialization import clip
from .._activity_records import act
from .._chat_values import Call, Offer
from ._approvals import desk_for
from ._function_tool import FunctionTool, Tool, as_tool
from ._remote_tools import Wanted, find
from ._results import SECRET, Failed, has_secrets

Given: TypeAlias = Tool | Wanted | Callable[..., Any]
"""What a program gives a model as a tool."""


class Toolbox:
    """The tools that a model has during a turn. Made by `toolbox`.

    Attributes:
        offers: the tools as the model sees them, each with a name of its own.
    """

    def __init__(self, tools: Mapping[str, Tool]) -> None:
        self._tools = tools
        self.offers: Sequence[Offer] = [replace(tool.offer, name=name) for name, tool in tools.items()]

    async def call(self, call: Call, ctx: Context) -> str:
        """The result of a call, or what went wrong, as text for the model."""
        tool = self._tools.get(call.name)
        if tool is None:
            there = ", ".join(self._tools) or "none"
            return f"There is no tool {clip(call.name, 80)!r}. The tools are: {there}."
        secret = has_secrets(tool.offer)
        with act(ctx, f"calls {call.name}", arguments=SECRET if secret else call.arguments) as facts:
            result = await tool.call(call.arguments, ctx)
            told = "error" if isinstance(result, Failed) else "result"
            facts[told] = SECRET if secret else str(result)
        return str(result)


async def toolbox(ctx: Context, given: Iterable[Given]) -> Toolbox:
    """Looks for the tools of other agents, and makes a toolbox of all. Of two tools with one name, the second gets a
    number.

    Raises:
        DefinitionError: something given is no tool; the text says what to write.
        ConfigurationError: a tool needs an approval, and the node can ask nobody for it.
        NotConnected, Closed, DeadlineExceeded: other agents could not be asked.
    """
    asked = list(given)
    texts = list(dict.fromkeys(each.text for each in asked if isinstance(each, Wanted)))
    found = dict(zip(texts, await asyncio.gather(*(find(ctx, text) for text in texts)), strict=True))
    tools: dict[str, Tool] = {}
    for each in asked:
        for tool in found[each.text] if isinstance(each, Wanted) else [as_tool(each)]:
            if isinstance(tool, FunctionTool) and tool.marked.approval is not None:
                desk_for(tool.marked.approval, tool.offer.name, ctx)
            if tool not in tools.values():
                tools[_own(tool.offer.name, tools)] = tool
    return Toolbox(tools)


def _own(name: str, taken: Mapping[str, Tool]) -> str:
    """The name, with a number if it is taken."""
    own, number = name, 1
    while own in taken:
        number += 1
        own = f"{name[:60]}_{number}"
    return own
