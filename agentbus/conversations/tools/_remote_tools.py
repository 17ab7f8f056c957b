"""Tools of other agents: found on the bus, and called there."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from weakref import WeakKeyDictionary

from ...agents._context import Context
from ...errors import AgentBusError, NoResponders, SchemaMismatch, said
from ...messaging._serialization import clip, full_name
from ...transports._interface import Transport
from .._chat_values import Offer
from ._approvals import TURN, Turn
from ._codec import LONGEST_S, CallTool, FindTools, FoundTools, ToolResult, decode
from ._function_tool import TimeoutUp, within
from ._results import Failed, cut

NEW_S = 0.05
"""Seconds for the answers of agents that this node has not heard of."""
FIRST_S = 0.5
"""The same, when it has never asked."""
KNOWN_S = 1.0
"""Seconds for the answers of the others."""
WAY_S = 5.0
"""Seconds that a call may take beside the tool's own time."""

_known: WeakKeyDictionary[Transport, set[str]] = WeakKeyDictionary()
"""The agents that have answered, by the transport of the node that asked."""


@dataclass(frozen=True, slots=True)
class AgentTool:
    """A tool that other agents have.

    Attributes:
        offer: as a model sees it.
        name: as its agents call it.
        agents: their names. One of them is chosen for each call.
        timeout_s: the longest time of a call, seconds.
    """

    offer: Offer
    name: str
    agents: tuple[str, ...]
    timeout_s: float

    async def call(self, arguments: str, ctx: Context) -> str:
        """See `Tool.call`. Another agent is asked if the first one is gone, but not if it had begun."""
        turn, limit_s = TURN.get() or Turn("", str), self.timeout_s + WAY_S
        call = CallTool(name=self.name, arguments=arguments.encode("utf-8", "replace").decode(), session=turn.session)
        for agent in ctx.rng.sample(self.agents, len(self.agents)):
            try:
                return await within(limit_s, partial(_result, call, agent, ctx), ctx, self.name)
            except TimeoutUp:
                return Failed(f"{self.name} of agent {agent} gave no result within {limit_s:g} s.")
            except (NoResponders, SchemaMismatch):  # it is not there, or has no such tool any more
                continue
            except AgentBusError as error:
                return Failed(f"{self.name} of agent {agent} failed: {type(error).__name__}: {clip(said(error), 1000)}")
        return Failed(f"{self.name} is not there any more: no agent that has it is running.")


async def _result(call: CallTool, agent: str, ctx: Context) -> str:
    # The request's own deadline must leave time for people, also for those whom the tool reaches through other agents.
    async with ctx.stream(call, ToolResult, to=agent, timeout_s=LONGEST_S + WAY_S) as parts:
        texts = [part.text async for part in parts]
    return cut(texts[-1] if texts else "")


@dataclass(frozen=True, slots=True)
class Wanted:
    """Tools of other agents that a turn looks for when it begins: see `wanted`."""

    text: str


def wanted(ctx: Context, text: str = "") -> Sequence[Wanted]:
    """Tools of other agents, for ``tools=[*wanted(ctx, "library")]``. The turn looks for them, by `find`."""
    return (Wanted(text),)


async def find(ctx: Context, text: str = "") -> Sequence[AgentTool]:
    """The tools of other agents that fit a text: each of its words begins a word of the tool's name, tags or
    description, or of its agent's name or description. Without a text, all tools.

    It takes half a second at the first time on a node, and 50 ms later. Agents that have answered before have a second.

    Raises:
        NotConnected, Closed, DeadlineExceeded: nobody could be asked.
    """
    agents: dict[str, tuple[Offer, float, list[str]]] = {}
    for agent, found in sorted((await _ask(ctx, text)).items()):
        for offer, timeout_s in decode(found):
            same = agents.setdefault(repr((offer, timeout_s)), (offer, timeout_s, []))
            same[2].append(agent)
    return [AgentTool(offer, offer.name, tuple(names), timeout_s) for offer, timeout_s, names in agents.values()]


async def _ask(ctx: Context, text: str) -> dict[str, FoundTools]:
    """The answers of all agents with tools, by their names."""
    known = _known.get(ctx.transport)
    awaited = {peer.id.name for peer in ctx.peers.alive() if full_name(FindTools) in peer.answers}
    awaited = (awaited | (known or set())) - {ctx.me}
    found: dict[str, FoundTools] = {}
    now_s = ctx.now()
    new_s, known_s = now_s + (FIRST_S if known is None else NEW_S), now_s + KNOWN_S
    async with ctx.stream_all(FindTools(text=text), FoundTools, timeout_s=2 * KNOWN_S) as answers:
        while True:
            try:
                async with asyncio.timeout_at(known_s if awaited - found.keys() - answers.failures.keys() else new_s):
                    agent, part = await anext(answers)
            except (TimeoutError, StopAsyncIteration):
                break
            found[agent] = part
    _known[ctx.transport] = set(found)
    found.pop(ctx.me, None)
    return found
