# pyright: reportPrivateUsage=false
"""`Hosted`, the agent that runs an agent of another framework, and the choice of its adapter."""

from __future__ import annotations

import re
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import cache, partial
from importlib import import_module
from inspect import isawaitable
from types import ModuleType
from typing import TYPE_CHECKING, Any, ClassVar, get_args

from ..._lowlevel import set_default_name
from ..._lowlevel.decorators import set_definition
from ..._lowlevel.storage import TurnContext, positional_step
from ..._support._subjects import check_name
from ..._support._validation import shown
from ..._text._strings import in_kebab_case
from ...agents._agent import Agent
from ...agents._decorators import rpc
from ...agents._handler_context import Context
from ...errors import AgentBusError, ConfigurationError, DefinitionError, NoResponders
from ...runtime._node import Node
from .._chat_types import Said, ToolDefinition, bytes_of
from .._durable_steps import goes_on
from .._model_agent import check_budget
from .._remote_errors import own_errors
from .._wire_messages import Ask, Part, answer_of
from ..budgets import Budget, Price
from ..sessions import Overflow, SessionFull
from ..sessions._open_and_list import LIMIT, session_for
from ..tools._remote_tools import AgentTool, ToolQuery, find_from_node, parse_query
from ..tools._toolbox import named
from ._calls import TurnCosts, is_truncated
from ._found_tools import ToolSearch
from ._framework_check import TESTED, check_framework
from ._history import NativeHistory
from ._pauses import recover_pause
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

OPTIONS = {
    "openai-agents": ("keep_handoffs",),
    "langgraph": ("to_input", "to_answer", "stream_nodes", "own_checkpointer", "approve_interrupts"),
}
"""The arguments of `Hosted` that belong to one framework."""


def _joined(parts: Sequence[Part]) -> Part:
    tokens, input_tokens = sum(part.tokens for part in parts), sum(part.input_tokens for part in parts)
    return Part(text=answer_of(parts), tokens=tokens, input_tokens=input_tokens)


class Hosted(Agent):
    """An agentbus agent that wraps an agent written with Pydantic AI, the OpenAI Agents SDK or LangGraph.

    See docs/guides/hosted-agents.md for an introduction, and `Session` for size limits. The rules for each framework,
    for large values and for a crash while a run waits for approval are in docs/hosted-frameworks.md.

    A streaming reply includes the text that the model writes before tool calls, whereas `request` and non-streaming
    gateway clients receive only the final output. Structured output arrives as JSON at the end. Attachments are sent to
    the model as images.

    The finish reason ``length`` raises `AnswerCutOff`, even with your own ``max_tokens``, and ``content_filter`` raises
    `AnswerFiltered`. ``abort``, ``error`` and a missing finish reason raise `AnswerBroken`. The session stores the
    partial text only if the finish reason is ``length``. A tool call with invalid JSON never runs.

    A session runs one turn at a time, and a turn is cancelled when its caller disconnects. A failed or cancelled turn
    is stored only if a tool has run, and then includes the tool call and its result. If the stored history comes from
    another framework, or the installed version cannot read it, the turn raises `CheckpointInvalid` and the history
    stays unchanged. In that case, return to the earlier version, use another session, or run ``agentbus session rm``.

    Other agents' tools keep their approvals and time limits, and the model receives the reason for a failure, timeout
    or denial. The list of these tools is refreshed when an agent with tools starts or stops, and after a turn if the
    list is over five seconds old. The agent's own tools take precedence in a name conflict, and keep the framework's
    time limits and error handling, except that a durable graph never passes an outage to its model.

    On an overloaded machine, a new process can be so busy with its first turn that the caller gets `DeadlineExceeded`.
    Warm up a new process with one question.

    Args:
        agent: A ``pydantic_ai.Agent``, an ``agents.Agent``, a compiled LangGraph graph, or an `Adapter`.
        name: The name on the bus, by default the agent's name in kebab case, or else ``hosted``.
        tools: Search terms, as for `Context.tools`. ``"agent:git log"`` selects the tools of the agent ``git`` that
            match ``log``. Graphs use `langchain_tools` instead.
        deps: Called as ``deps(ask, ctx)`` for each request, and may be async. The result becomes Pydantic AI's
            ``deps``, or the other frameworks' ``context``, and is not stored. To keep data between turns, return
            the same object for every turn of a session, or use a bucket.
        budget: The budget that each model call is charged to, in addition to the request's budget. A call counts once,
            even if the HTTP client retries it.
        price: As for `Model`.
        longest: As for `Model`. If the server refuses the limit, a lower limit is tried.
        durable: Whether another process continues a turn after a crash. The OpenAI Agents SDK does not support this
            option. In a streaming reply, a repeated answer follows the interrupted answer in a new paragraph.
            With ``deps=lambda ask, ctx: ctx``, a tool can read `Context.idempotency_key`.
        approval: The name of the approval to request when the framework pauses at a tool call. Without this name, such
            a pause is an error. Each call has its own approval, which covers the tool's name and arguments. The node
            must host `Approvals`.
        overflow: As for `session`. Turns are dropped or summarized until the history fits into half the limit, but the
            latest turn is kept. Summaries are charged to the budget. With ``"refuse"``, once a turn has called a tool
            and exceeded `session_limit`, all later turns are refused before they start.
        keep_handoffs: For the OpenAI Agents SDK, whether a turn starts with the previous turn's last agent.
        to_input: A function that builds a graph's input from the `Ask`. It may be async.
        to_answer: A function that builds the answer from a graph's final state. It may be async.
        stream_nodes: The graph nodes whose text is streamed, by default all.
        own_checkpointer: Whether a graph keeps its own checkpointer instead of storing its state in the session.
        approve_interrupts: Whether a graph's interrupts and breakpoints go to the approvers instead of the caller. See
            docs/hosted-frameworks.md#approved-interrupts for the values that an approval does not cover.

    Attributes:
        session_limit: The maximum size of a history, in bytes. Override this attribute and the others in a subclass.
        store_limit: The maximum size of a graph's default store in bytes, 16 MiB by default. Writes beyond this size
            raise `StorageFull`.
        streams: Whether to stream text, instead of sending only the final output.
        run_options: Keyword arguments for the framework's run method. agentbus merges its own additions with your
            ``capabilities``, ``run_config``, ``hooks``, ``config`` and callbacks.

    Raises:
        DefinitionError, ConfigurationError: An argument is invalid.
    """

    description: ClassVar[str] = "A language-model agent."
    reads_history: ClassVar[bool] = True
    session_limit: ClassVar[int] = LIMIT
    store_limit: ClassVar[int] = 16 << 20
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
        approval: str | None = None,
        overflow: Overflow = "drop_oldest",
        keep_handoffs: bool = False,
        to_input: Callable[[Ask], Any] | None = None,
        to_answer: Callable[[Any], Any] | None = None,
        stream_nodes: Iterable[str] | None = None,
        own_checkpointer: bool = False,
        approve_interrupts: bool = False,
    ) -> None:
        options = {
            "keep_handoffs": keep_handoffs,
            "to_input": to_input,
            "to_answer": to_answer,
            "stream_nodes": stream_nodes,
            "own_checkpointer": own_checkpointer,
            "approve_interrupts": approve_interrupts,
        }
        self._adapter = _adapter(agent, {key: value for key, value in options.items() if value not in (None, False)})
        if overflow not in get_args(Overflow.__value__):
            raise DefinitionError(
                f"Hosted: overflow={shown(overflow)} is invalid. Use one of {get_args(Overflow.__value__)}"
            )
        if approve_interrupts and approval is None:
            raise DefinitionError('Hosted: approve_interrupts=True needs approvers. Add approval="NAME"')
        self._approval = "" if approval is None else check_name(approval, "approval")
        self._overflow: Overflow = overflow
        self._caps: dict[str, int] = {}
        searches = _searches(tools)
        if searches and self._adapter.framework == "LangGraph":
            raise DefinitionError(
                "Hosted: the tools of a LangGraph graph are fixed when it is built. Leave out tools=, and build the "
                f"graph with `await langchain_tools({next(iter(tools), '')!r})`"
            )
        if deps is not None and not callable(deps):
            raise DefinitionError(f"Hosted: deps={shown(deps)} is not a function. Write deps=lambda ask, ctx: ...")
        if durable and not self._adapter.durable:
            raise DefinitionError(f"Hosted: durable=True does not work with {self._adapter.framework}. Leave it out")
        if durable:
            set_definition(self, _durable(type(self)))
        if longest is not None and (type(longest) is not int or longest < 0):
            raise DefinitionError(f"Hosted: longest={shown(longest)} is invalid. Pass a number of tokens")
        check_budget("Hosted", budget, price)
        set_default_name(self, _own_name(agent) if name is None else check_name(name, "agent"))
        self.agent = agent
        self.budget = budget
        self.price = price
        self.longest = longest or 0
        self._deps = deps
        self._tool_search = ToolSearch(searches)

    @rpc(Ask, Part, join=_joined)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        """Answer a question."""
        async with aclosing(self.talk(ask, ctx)) as parts:
            async for part in parts:
                yield part

    async def talk(self, ask: Ask, ctx: Context) -> AsyncGenerator[Part]:
        """Run one turn, and stream its answer. Other handlers of a subclass can call this method."""
        if bytes_of(ask.text) > self.session_limit:
            raise SessionFull(
                f"the question has {bytes_of(ask.text)} bytes, and a session holds {self.session_limit}. Ask a shorter "
                "question, or raise Hosted.session_limit"
            )
        sent: list[str] = []
        async with session_for(ctx, ask, limit=self.session_limit, overflow=self._overflow) as opened:
            await recover_pause(opened, ask)
            history = NativeHistory(opened, self._adapter.framework, self.session_limit, self._adapter._format)
            await history.check_room()
            costs = TurnCosts(self.budget, self.price, self.longest, self._caps)
            turn = HostedTurn(opened, history, costs, await self._tool_search.toolbox(ctx))
            if isinstance(ctx, TurnContext):
                ctx.compares_chunks = False  # A replay skips the finished calls, so it may count other tokens.
                # Every stored journal has this step, and the later steps are found by their position.
                offers = await positional_step(ctx, "find tools", lambda: [_definition(each) for each in turn.tools])
                turn.tools = [ToolDefinition(**each) for each in offers]
            turn.streams, turn.options = self.streams, self.run_options
            turn._ask, turn._approval, turn._store_limit = ask, self._approval, self.store_limit
            deps = self._deps(ask, ctx) if self._deps else None
            turn.deps = await deps if isawaitable(deps) else deps
            with own_errors():
                images = await opened.attachments.add(list(ask.attachments))
            try:
                turn.images = (await opened.attachments.loaded([Said("user", "", images=images)]))[0].images
                await history.load(turn.images)
                turn.text = history.question(ask.text)
                async with aclosing(streamed(partial(turn._run, self._adapter))) as parts:
                    async for part in parts:
                        sent.append(part.text)
                        yield part
            except AgentBusError as error:
                if is_truncated(error):
                    await turn._close()  # counts the call that has failed
                    yield Part(tokens=costs.tokens, input_tokens=costs.input_tokens)
                raise
            finally:
                history.end("".join(sent), turn._output)  # A client sends a cut-off answer back too.
                await turn._close()
                unused = {*images, *history.images}.difference(*(each.images for each in opened.said))
                if unused and not await goes_on(ctx):
                    await opened.attachments.remove(unused)
        differs = turn.durable or turn._output != "".join(sent)  # an earlier process may have sent text too
        yield Part(tokens=costs.tokens, input_tokens=costs.input_tokens, output=turn._output if differs else None)
        await self._tool_search.refresh(ctx)


def _definition(tool: ToolDefinition) -> dict[str, Any]:
    return {"name": tool.name, "description": tool.description, "schema": dict(tool.schema)}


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
        searches: Search terms, as for `Hosted`. The default is all tools.
        node: The node that searches, by default a temporary node on the default broker.

    Raises:
        NoResponders: A search has found no tool of a running agent.
        ConfigurationError: The ``langgraph`` extra is not installed.
    """
    module = _module("langgraph")
    if node is None:
        async with Node() as temporary:
            return await langchain_tools(*searches, node=temporary)
    tools: list[AgentTool] = []
    for text, query in zip(searches or ("",), _searches(searches or ("",)), strict=True):
        if not (found := await find_from_node(node, query.text, agent=query.agent)):
            raise NoResponders(f"no agent has a tool that matches {text!r}. Start that agent before building the graph")
        tools += found
    return [module.as_langchain_tool(name, tool) for name, tool in named(tools).items()]


def _adapter(agent: object, options: Mapping[str, Any]) -> Adapter:
    def check(extra: str) -> None:
        for name in options.keys() - set(OPTIONS.get(extra, ())):
            owner = "the OpenAI Agents SDK" if name in OPTIONS["openai-agents"] else "LangGraph"
            raise DefinitionError(f"Hosted: {name}= works only with {owner}. Leave it out")

    if isinstance(agent, Adapter):
        check("")
        return agent
    if "pydantic_ai" in sys.modules:  # its agents are also charged when they run in the tools of another framework
        with suppress(ConfigurationError):
            _module("pydantic-ai")
    for base in type(agent).__mro__:
        if extra := FRAMEWORKS.get((base.__module__.partition(".")[0], base.__name__)):
            check(extra)
            return _module(extra).ADAPTER(agent, **options)
    raise DefinitionError(
        f"Hosted: an object of type {type(agent).__name__} belongs to no known framework. Pass a pydantic_ai.Agent, an "
        "agents.Agent, a LangGraph graph after .compile(), or an agentbus.conversations.hosting.Adapter"
    )


def _module(extra: str) -> ModuleType:
    check_framework(extra)
    try:
        return import_module(f"._{extra.replace('-', '_')}", __package__)
    except ImportError as error:
        tested = f' "{TESTED[extra]}"' if extra in TESTED else ""
        raise ConfigurationError(
            f"the {extra} extra is missing or has an unsupported version ({error}). "
            f'Run: pip install -U "agentbus-network[{extra}]"{tested}'
        ) from error


def _searches(given: Any) -> tuple[ToolQuery, ...]:
    texts: tuple[Any, ...] = (None,) if isinstance(given, str) or not hasattr(given, "__iter__") else tuple(given)
    if not all(isinstance(each, str) for each in texts):
        raise DefinitionError(f'tools={shown(given)} is not a list of search terms. Write tools=["shop"]')
    return tuple(map(parse_query, texts))


def _own_name(agent: object) -> str:
    name = getattr(agent, "name", None)
    words = re.findall("[a-z0-9]+", in_kebab_case(name)) if isinstance(name, str) and name != "LangGraph" else []
    return "-".join(words)[:60] or "hosted"
