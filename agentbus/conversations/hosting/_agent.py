# pyright: reportPrivateUsage=false
"""`Hosted`, the agent that runs an agent of another framework, and the choice of its adapter."""

from __future__ import annotations

import asyncio
import re
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import cache, partial
from importlib import import_module
from inspect import isawaitable
from types import ModuleType
from typing import TYPE_CHECKING, Any, ClassVar, get_args

from ..._lowlevel import full_name, set_default_name
from ..._lowlevel.decorators import set_definition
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
from ..tools import Toolbox, toolbox
from ..tools._codec import FindTools
from ..tools._remote_tools import AgentTool, ToolQuery, find_from_node, parse_query
from ..tools._toolbox import named
from ._calls import TurnCosts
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

SEARCH_AGAIN_S = 5.0
"""Seconds after which the end of a turn repeats the search for tools."""


def _joined(parts: Sequence[Part]) -> Part:
    tokens, input_tokens = sum(part.tokens for part in parts), sum(part.input_tokens for part in parts)
    return Part(text=answer_of(parts), tokens=tokens, input_tokens=input_tokens)


class Hosted(Agent):
    """An agentbus agent that wraps an agent written with Pydantic AI, the OpenAI Agents SDK or LangGraph.

    The agent answers each `Ask` request with a streaming reply, whose chunks are `Part` messages. The handling of one
    request, with all its model calls and tool calls, is called a *turn*.

    **Output.** A stream also has the text that the model writes before its tool calls. A caller that uses `request`, or
    a gateway without streaming, receives only the final output. Structured output arrives as JSON at the end. The model
    receives the attachments of an `Ask` as images. With Pydantic AI, text is streamed before an output validator checks
    it, and a changed output is sent afterwards. With the OpenAI Agents SDK, no text is sent until the input guardrails
    have passed, and an agent with output guardrails is not streamed.

    An answer that ends with ``length`` raises `AnswerCutOff`, even if you have set ``max_tokens`` yourself, and the
    session keeps the text. ``content_filter`` raises `AnswerFiltered`. ``abort``, ``error`` and a missing finish reason
    raise `AnswerBroken`. In those cases, the text is not kept. A tool call whose arguments are not valid JSON never
    runs.

    **Sessions.** A session runs one turn at a time, and a turn is cancelled when its caller disconnects. A turn that
    fails or is cancelled after a tool has run is stored with that tool's call and result. A turn that fails earlier
    changes nothing. A turn fails with `CheckpointInvalid` if another framework has stored the history, or if the
    installed version cannot read it. The history stays as it is, so return to the earlier version, use another session,
    or run ``agentbus session rm``.

    **Large values.** An image in a tool's result is stored like an attachment (see `Session`). If the history would
    exceed `session_limit`, each tool result or part of the state above a quarter of that limit, and above 32 KiB, is
    stored beside the session in the same bucket. Only 1/64 of its size then counts, so a session can hold about
    16 MiB of such values by default. A graph's state is a third larger than its data. In a durable turn of Pydantic
    AI, each tool result must also fit into one broker message, which holds an image of about 700 KB by default.

    If a server refuses a request because it exceeds the context, the request is repeated with a shorter history, and
    tools do not run again. Long tool results are truncated first, and then the oldest turns are left out. A rate limit
    or an outage never shortens the history. A question that is too long by itself fails with `ModelRefused`, and
    changes nothing.

    **Tools.** The approvals and time limits of other agents' tools still apply. If such a tool fails, hangs or is
    denied, the model receives the reason as the result. The list is refreshed when an agent with tools starts or stops,
    and at the end of a turn if it is more than five seconds old. The hosted agent's own tool takes precedence over a
    tool of the same name, and keeps the framework's time limits and error handling. The target of a handoff has only
    its own tools.

    **Approvals.** Each call has its own approval, and the signature covers the tool's name and arguments. The
    ``metadata`` of ``ApprovalRequired`` is not shown. A deferred call of Pydantic AI that needs a result from outside,
    such as ``CallDeferred``, ends the turn with an error. A graph cannot skip a denied call at a breakpoint, or if the
    call's ``allowed_decisions`` lack ``reject``, so the turn then ends with `Refused`.

    If the process dies while a run is paused, a durable turn keeps waiting in another process. Otherwise the caller
    gets an error, which is ``HandlerFailed: Cancelled`` after a graceful stop. The caller then repeats its `Ask` with
    the same session, text, history and attachments, for which a chat client needs a named chat. The run continues
    without calling the model again, and an answer that a person has given in the meantime counts if the original caller
    has the same name. Without `durable`, a tool that was interrupted after its approval needs a new approval.

    **Budgets.** A separate ``Runner.run`` of the OpenAI Agents SDK, such as one in a guardrail, is not charged. Host
    such an inner agent too, so that its calls count.

    **Graphs.**

    * A graph streams the text of its model calls, except calls inside tools and calls with the tag ``nostream``.
      Parallel calls are sent one after the other. An answer that was not streamed is sent at the end.
    * The value of an interrupt is sent as JSON unless it is a string. If the interrupt has a ``response_schema``, a
      reply that is valid JSON is decoded. Parallel interrupts are asked one per turn.
    * A breakpoint (``interrupt_before`` or ``interrupt_after``) also ends the turn. The next `Ask` updates the state
      with its input, and the graph continues. No `Ask` resumes a pause that needs an approval.
    * Pending tool calls are found in the messages of any field of the state, also in the subgraphs that
      ``graph.get_subgraphs()`` lists. A breakpoint in a graph that a tool invokes cannot be detected, so use the
      approval middleware there.
    * The session stores the latest checkpoint of the graph, and of each subgraph that is paused or was compiled with
      ``checkpointer=True``. To stay within `session_limit`, the oldest turns in ``messages`` are dropped, also in
      subgraphs, and the latest turn's tool results are truncated if necessary. If the rest does not fit, the turn
      fails with `SessionFull`.
    * The state is loaded without ``pickle``. An object is restored if its class appears in the annotations of the state
      or of a node's input, or if LangGraph lists the class as safe. Other objects come back as plain data with a
      warning, including the result of a ``@task`` that is read after a pause. Return plain data from a task, or name
      its class in the state. A ``Document`` in the artifact of a ``ToolMessage`` comes back as a dictionary.
    * A graph that was compiled with a store keeps that store. In the store that any other graph gets, values must be
      serializable as JSON, and items stay until the graph deletes them. A search supports filters, but ignores
      ``query``, because there is no vector index. An ``async`` node must use the ``async`` methods.
    * With a budget, an ``async`` node of a graph must use ``await model.ainvoke(...)``, because ``model.invoke(...)``
      would block the event loop that checks the budget.
    * A hosted graph fails with an error from LangGraph if it calls a subgraph that has ``checkpointer=False``. Call
      that subgraph with ``durability="exit"``.
    * For a graph, agentbus counts streamed chunks instead of sending a length limit. Set ``max_tokens`` on the model
      for an exact limit, and ``stream_usage=True`` for exact costs.

    The result of ``deps`` is not stored. If a tool writes into it for a later turn, return the same object for each
    session, or keep that data in a bucket.

    Args:
        agent: A ``pydantic_ai.Agent``, an ``agents.Agent``, a compiled LangGraph graph, or an `Adapter`.
        name: The name on the bus. The default is the agent's own name in kebab case, or ``hosted`` if it has none.
        tools: Search terms for other agents' tools, as for `Context.tools`. ``"agent:git"`` selects exactly the tools
            of the agent ``git``, and ``"agent:git log"`` only those that match ``log``. For a LangGraph graph, use
            `langchain_tools` instead.
        deps: A function or coroutine function that is called as ``deps(ask, ctx)`` for each request. Its result is
            passed as ``deps`` to Pydantic AI, and as ``context`` to the other frameworks. For a graph, a dictionary
            with the key ``configurable`` is also the ``config``. Any other dictionary becomes
            ``config["configurable"]`` if the graph has no ``context_schema``. agentbus always sets ``thread_id``.
        budget: The budget that each model call is charged to. If a call could cost more than the budget has left, the
            call is not made. A call counts once, even if the HTTP client retries it or a ``FallbackModel`` tries
            several models. A budget that is attached to the request is charged too.
        price: A pair of prices in cents, for a million input tokens and for a million output tokens. A budget in cents
            requires a price.
        longest: The maximum number of tokens in one answer from the model. If the budget counts tokens or cents, the
            default is 16,384. If the server refuses the limit, the request is repeated with a lower limit. For a graph,
            an answer of more than `longest` chunks ends with `AnswerCutOff`.
        durable: Whether another process continues a turn if this process dies. The OpenAI Agents SDK does not support
            this option. With Pydantic AI, tool results must be serializable as JSON, and dynamic instructions,
            validators and output functions run again. A graph continues from its last checkpoint. If the model was
            interrupted, a streaming caller sees the partial answer, followed by the new answer in a new paragraph.
        approval: The name of the approval that a call needs if the framework pauses for it. Without `approval`, such a
            pause is an error. The node must host an `Approvals` agent.
        overflow: What happens when the history exceeds the session's limit or the model's context. ``"drop_oldest"``
            drops the oldest turns until a full session has half its limit, and always keeps the latest turn.
            ``"summarize"`` replaces those turns with a summary, which is charged like any other call. ``"refuse"``
            fails with `SessionFull`. If the refused turn has called a tool and exceeded `session_limit`, all later
            turns are refused before they start.
        keep_handoffs: For the OpenAI Agents SDK, whether a turn starts with the agent that ended the previous turn.
            That agent is found by its name among the handoffs. The hosted agent's input guardrails still run in every
            turn.
        to_input: For a graph, a function that makes the graph's input from the `Ask`. For a graph without ``messages``,
            this function must also read any `Ask.history` and `Ask.system_messages`.
        to_answer: For a graph, a function that makes the answer from the graph's final state. A graph without
            ``messages`` needs both functions. They may be coroutine functions.
        stream_nodes: For a graph, the names of the nodes whose text is streamed. The default is all nodes.
        own_checkpointer: For a graph, whether its state stays in the checkpointer that it was compiled with. The
            session's name is then the ``thread_id``, and agentbus neither limits nor deletes the checkpoints. An `Ask`
            with a client's history uses the session instead, because the thread cannot be compared with that history.
            If a resumed node fails, the next `Ask` retries the node with the earlier answer to its interrupt.
        approve_interrupts: For a graph, whether every interrupt goes to the approvers instead of the caller. This
            includes breakpoints. The approvers see the node's name and the interrupt's value. After an approval,
            ``interrupt`` returns True. After a denial, the graph does not continue, and the caller gets `Refused`.
            LangGraph runs an approved node again from its start. The answers that LangChain models gave to the node's
            ``invoke`` and ``stream`` calls and their async forms are replayed at no cost, so the node computes the
            approved draft. These answers count towards `session_limit`. The signature does not cover any other value
            that the node computes again, such as the time, a tool's result, a model call that had failed, or an answer
            from ``generate``, another client library, your own thread pool (use `asyncio.to_thread`) or a subgraph with
            ``checkpointer=False``. Compute such values in an earlier node. If a node runs models or tools concurrently,
            an approval counts only for the value that was shown. A changed value needs a new approval, and a value that
            keeps changing fails the turn. In other nodes, approvals count in the order of the interrupts. Each approval
            also repeats the actions that follow the node's earlier interrupts. A ``ToolNode`` with several calls
            therefore repeats its approved calls, so make them idempotent, or use ``HumanInTheLoopMiddleware``. If the
            `Ask` names no session, a process that takes over a durable turn has no recorded answers, and requests an
            approval for a new draft.

    Attributes:
        session_limit: The maximum size of a session's history, in bytes. When the history exceeds this size, the oldest
            turns are dropped. To change the limit, override this attribute in a subclass.
        store_limit: The maximum size in bytes of the store that a graph gets if it has none. The default is 16 MiB. A
            write beyond the limit raises `StorageFull`.
        streams: Whether text is sent while the model writes it. If false, only the final output is sent. Override this
            attribute in a subclass.
        run_options: Further keyword arguments for the framework's run method, which a subclass sets. For example,
            ``{"max_turns": 30}`` raises the limit of ten model calls in the OpenAI Agents SDK. agentbus merges its own
            additions with your ``capabilities``, ``run_config``, ``hooks``, ``config`` and callbacks.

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
        if overflow not in get_args(Overflow):
            raise DefinitionError(f"Hosted: overflow={shown(overflow)} is invalid. Use one of {get_args(Overflow)}")
        if approve_interrupts and approval is None:
            raise DefinitionError('Hosted: approve_interrupts=True needs approvers. Add approval="NAME"')
        self._approval = "" if approval is None else check_name(approval, "approval")
        self._overflow: Overflow = overflow
        self._caps: dict[str, int] = {}
        self._searches = _searches(tools)
        if self._searches and self._adapter.framework == "LangGraph":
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
        sent: list[str] = []
        async with session_for(ctx, ask, limit=self.session_limit, overflow=self._overflow) as opened:
            await recover_pause(opened, ask)
            history = NativeHistory(opened, self._adapter.framework, self.session_limit, self._adapter._format)
            await history.check_room()
            costs = TurnCosts(self.budget, self.price, self.longest, self._caps)
            turn = HostedTurn(opened, history, costs, await self._toolbox(ctx))
            if turn.durable:  # a resumed turn needs the tools that its recorded answers call
                offers = await ctx.step("find tools", lambda: [_definition(each) for each in turn.tools])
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
            finally:
                history.end("".join(sent), turn._output)  # A client sends a cut-off answer back too.
                await turn._close()
                unused = {*images, *history.images}.difference(*(each.images for each in opened.said))
                if unused and not await goes_on(ctx):
                    await opened.attachments.remove(unused)
        differs = turn.durable or turn._output != "".join(sent)  # an earlier process may have sent text too
        yield Part(tokens=costs.tokens, input_tokens=costs.input_tokens, output=turn._output if differs else None)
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
                self._found = peers, await toolbox(ctx, self._searches)
        return self._found[1]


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
        searches: Search terms, as for `Context.tools`, or ``"agent:NAME"`` for the tools of one agent. If you pass no
            search terms, all tools are returned.
        node: The node that searches. By default, a temporary node connects to the default broker.

    Raises:
        NoResponders: A search has found no tool. The agents that offer the tools must be running.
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
    try:
        return import_module(f"._{extra.replace('-', '_')}", __package__)
    except ImportError as error:
        raise ConfigurationError(
            f'the {extra} extra is missing or outdated ({error}). Run: pip install -U "agentbus-network[{extra}]"'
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
