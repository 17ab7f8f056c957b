# pyright: reportPrivateUsage=false
"""`Hosted`, the agent that runs an agent of another framework, and the choice of its adapter."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import asdict
from functools import cache, partial
from importlib import import_module
from inspect import isawaitable
from types import ModuleType
from typing import TYPE_CHECKING, Any, ClassVar

from ..._subjects import check_name
from ..._validation import shown
from ...agents._agent import Agent, in_kebab_case, set_default_name
from ...agents._decorators import rpc
from ...agents._handler_context import Context
from ...errors import AgentBusError, ConfigurationError, DefinitionError, NoResponders
from ...messaging._serialization import full_name
from ...runtime._node import Node
from .._chat_types import Said, ToolDefinition, bytes_of
from .._durable_steps import goes_on
from .._model_agent import check_budget
from .._remote_errors import own_errors
from .._wire_messages import Ask, Part
from ..budgets import Budget, Price
from ..sessions import SessionFull, session
from ..sessions._open_and_list import LIMIT
from ..tools import Toolbox, toolbox
from ..tools._codec import FindTools
from ..tools._remote_tools import ToolQuery, find_from_node
from ._calls import TurnCosts
from ._history import NativeHistory
from ._turn import Adapter, HostedTurn, streamed

if TYPE_CHECKING:
    from langchain_core.tools import BaseTool
else:
    BaseTool = Any  # Type hints stay readable at run time without importing LangChain.

FRAMEWORKS = {
    ("pydantic_ai", "AbstractAgent"): "pydantic-ai",
    ("agents", "Agent"): "openai-agents",
    ("langgraph", "Pregel"): "langgraph",
}
"""The extra for each base class, by package and name, so that recognizing an agent imports nothing."""

SEARCH_AGAIN_S = 5.0
"""Seconds after which the end of a turn repeats the search for tools."""


def _joined(parts: Sequence[Part]) -> Part:
    return Part(text="".join(part.text for part in parts), tokens=sum(part.tokens for part in parts))


class Hosted(Agent):
    """An agentbus agent that wraps an agent written with Pydantic AI, the OpenAI Agents SDK or LangGraph.

    The agent answers each `Ask` request with a streaming reply, whose chunks are `Part` messages. The handling of one
    request, with all its model calls and tool calls, is called a *turn*.

    Args:
        agent: A ``pydantic_ai.Agent``, an ``agents.Agent``, a compiled LangGraph graph, or an `Adapter`.
        name: The name on the bus. The default is the agent's own name in kebab case, or ``hosted`` if it has none.
        tools: Search terms for other agents' tools, as for `Context.tools`. For a LangGraph graph, use
            `langchain_tools` instead.
        deps: A function or coroutine function that is called as ``deps(ask, ctx)`` for each request. Its result is
            passed to the framework as the dependencies, the context or the configuration, depending on the framework.
        budget: The budget that each model call is charged to. If a call could cost more than the budget has left, the
            call is not made.
        price: A pair of prices in cents, for a million input tokens and for a million output tokens. A budget in cents
            requires a price.
        longest: The maximum number of tokens in one answer from the model. If the budget counts tokens or cents, the
            default is 16,384.
        durable: Whether another process continues a turn if this process dies. Only Pydantic AI agents support this
            option.

    Attributes:
        session_limit: The maximum size of a session's history, in bytes. When the history exceeds this size, the oldest
            turns are dropped. To change the limit, override this attribute in a subclass.
        streams: Whether text is sent while the model writes it. If false, only the final output is sent.
        run_options: Further keyword arguments for the framework's run method, such as ``{"max_turns": 30}``.

    Raises:
        DefinitionError, ConfigurationError: An argument is invalid.
    """

    description: ClassVar[str] = "A language-model agent."
    reads_history: ClassVar[bool] = False
    session_limit: ClassVar[int] = LIMIT
    streams: ClassVar[bool] = True
    run_options: ClassVar[Mapping[str, Any]] = {}

    def __init__(
        self,
        agent: object,
        *,
        name: str | None = None,
        tools: Iterable[str] = (),
        deps: Callable[[Ask, Context], Any] | None = None,
        budget: Budget | None = None,
        price: Price | None = None,
        longest: int | None = None,
        durable: bool = False,
    ) -> None:
        self._adapter = _adapter(agent)
        self._searches = _searches(tools)
        if self._searches and self._adapter.framework == "LangGraph":
            raise DefinitionError(
                "Hosted: the tools of a LangGraph graph are fixed when it is built. Leave out tools=, and build the "
                f"graph with `await langchain_tools({self._searches[0]!r})`"
            )
        if deps is not None and not callable(deps):
            raise DefinitionError(f"Hosted: deps={shown(deps)} is not a function. Write deps=lambda ask, ctx: ...")
        if durable and not self._adapter.durable:
            raise DefinitionError(
                f"Hosted: durable=True works with Pydantic AI, but not with {self._adapter.framework}. Leave it out"
            )
        if durable:
            object.__setattr__(self, "__class__", _durable(type(self)))  # behaviors belong to classes
        if longest is not None and (type(longest) is not int or longest < 0):
            raise DefinitionError(f"Hosted: longest={shown(longest)} is invalid. Pass a number of tokens")
        check_budget("Hosted", budget, price)
        set_default_name(self, _own_name(agent) if name is None else check_name(name, "agent"))
        self.agent = agent
        self.budget = budget
        self.price = price
        self.longest = longest or 0
        self._deps = deps
        self._found: tuple[object, Toolbox] = (None, Toolbox({}))
        self._searched_s = 0.0

    @rpc(Ask, Part, join=_joined)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        """Answer a question."""
        async with aclosing(self.talk(ask, ctx)) as parts:
            async for part in parts:
                yield part

    async def talk(self, ask: Ask, ctx: Context) -> AsyncGenerator[Part, None]:
        """Run one turn, and stream its answer. Other handlers of a subclass can call this method."""
        if bytes_of(ask.text) > self.session_limit:
            raise SessionFull(
                f"the question has {bytes_of(ask.text)} bytes, and a session holds {self.session_limit}. Ask a shorter "
                "question, or raise Hosted.session_limit"
            )
        async with session(ctx, ask.session, limit=self.session_limit, overflow="drop_oldest") as opened:
            history = NativeHistory(opened, self._adapter.framework, self.session_limit)
            costs = TurnCosts(self.budget, self.price, self.longest)
            turn = HostedTurn(opened, history, costs, await self._toolbox(ctx))
            if turn.durable:  # a resumed turn needs the tools that its recorded answers call
                offers = await ctx.step("find tools", lambda: [asdict(each) for each in turn.tools])
                turn.tools = [ToolDefinition(**each) for each in offers]
            turn.streams, turn.options = self.streams, self.run_options
            deps = self._deps(ask, ctx) if self._deps else None
            turn.text, turn.deps = ask.text, await deps if isawaitable(deps) else deps
            with own_errors():
                images = await opened.attachments.add(list(ask.attachments))
            try:
                turn.images = (await opened.attachments.loaded([Said("user", "", images=images)]))[0].images
                await history.load_images(turn.images)
                async with aclosing(streamed(partial(turn._run, self._adapter))) as parts:
                    async for part in parts:
                        yield part
            finally:
                await turn._close()
                unused = set(images).difference(*(each.images for each in opened.said))
                if unused and not await goes_on(ctx):
                    await opened.attachments.remove(unused)
        yield Part(tokens=costs.tokens)
        # The peers do not show that an agent has missed a search, or that it was replaced on its node.
        if self._searches and asyncio.get_running_loop().time() >= self._searched_s + SEARCH_AGAIN_S:
            with suppress(AgentBusError):
                await self._toolbox(ctx, again=True)

    async def _toolbox(self, ctx: Context, *, again: bool = False) -> Toolbox:
        """Search for the tools. A search takes 50 ms, so its result is reused while the same agents offer tools."""
        if self._searches:
            peers = frozenset(peer.id for peer in ctx.peers.alive() if full_name(FindTools) in peer.answers)
            if again or not peers or peers != self._found[0] or not self._found[1].offers:
                self._searched_s = asyncio.get_running_loop().time()
                self._found = peers, await toolbox(ctx, map(ToolQuery, self._searches))
        return self._found[1]


@cache
def _durable(kind: type[Hosted]) -> type[Hosted]:
    if any(spec.durable and spec.name == "chat" for spec in kind.behaviors.rpc):
        return kind

    async def chat(self: Hosted, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        async with aclosing(self.talk(ask, ctx)) as parts:
            async for part in parts:
                yield part

    members = {"chat": rpc(Ask, Part, join=_joined, durable=True)(chat), "description": kind.description}
    return type(kind.__name__, (kind,), {**members, "__module__": kind.__module__})


async def langchain_tools(*searches: str, node: Node | None = None) -> list[BaseTool]:
    """Return the tools of other agents as LangChain tools, for a graph that `Hosted` will run.

    Args:
        searches: Search terms, as for `Context.tools`. If you pass no search terms, all tools are returned.
        node: The node that searches. By default, a temporary node connects to the default broker.

    Raises:
        NoResponders: A search has found no tool. The agents that offer the tools must be running.
        ConfigurationError: The ``langgraph`` extra is not installed.
    """
    module, texts = _module("langgraph"), _searches(searches) or ("",)
    if node is None:
        async with Node() as temporary:
            return await langchain_tools(*texts, node=temporary)
    tools: dict[str, BaseTool] = {}
    for text in texts:
        if not (found := await find_from_node(node, text)):
            raise NoResponders(f"no agent has a tool that matches {text!r}. Start that agent before building the graph")
        tools |= {each.name: module.as_langchain_tool(each) for each in found}
    return list(tools.values())


def _adapter(agent: object) -> Adapter:
    if isinstance(agent, Adapter):
        return agent
    for base in type(agent).__mro__:
        if extra := FRAMEWORKS.get((base.__module__.partition(".")[0], base.__name__)):
            return _module(extra).ADAPTER(agent)
    raise DefinitionError(
        f"Hosted: an object of type {type(agent).__name__} belongs to no known framework. Pass a pydantic_ai.Agent, an "
        "agents.Agent, a LangGraph graph after .compile(), or an agentbus.conversations.hosting.Adapter"
    )


def _module(extra: str) -> ModuleType:
    try:
        return import_module(f"._{extra.replace('-', '_')}", __package__)
    except ImportError as error:
        raise ConfigurationError(
            f"the {extra} extra is missing or outdated ({error}). Run: pip install -U 'agentbus-network[{extra}]'"
        ) from error


def _searches(given: Any) -> tuple[str, ...]:
    texts: tuple[Any, ...] = (None,) if isinstance(given, str) or not hasattr(given, "__iter__") else tuple(given)
    if not all(isinstance(each, str) for each in texts):
        raise DefinitionError(f'tools={shown(given)} is not a list of search terms. Write tools=["shop"]')
    return texts


def _own_name(agent: object) -> str:
    name = getattr(agent, "name", None)
    words = re.findall("[a-z0-9]+", in_kebab_case(name)) if isinstance(name, str) and name != "LangGraph" else []
    return "-".join(words)[:60] or "hosted"
