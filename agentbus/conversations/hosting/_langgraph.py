# pyright: reportPrivateUsage=false, reportUnknownMemberType=false
"""The adapter for LangGraph.

Each turn runs a copy of the graph with an in-memory checkpointer that holds the session's state. Callbacks report the
model calls and tool calls. LangChain ignores the errors of asynchronous callbacks in synchronous code, so a synchronous
callback charges the calls that the asynchronous callback has not seen.
"""

from __future__ import annotations

import asyncio
import json
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping
from concurrent.futures import Future
from contextlib import aclosing, suppress
from functools import partial
from typing import Any, ClassVar, cast, get_args, get_type_hints
from uuid import UUID

from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.messages import AIMessage, BaseMessage, HumanMessage, convert_to_messages, messages_from_dict
from langchain_core.outputs import LLMResult
from langchain_core.runnables import ensure_config
from langchain_core.tools import BaseTool, StructuredTool
from langgraph.channels import LastValue
from langgraph.checkpoint.base import empty_checkpoint
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer
from langgraph.prebuilt import ToolNode

from ...errors import AnswerCutOff, ConfigurationError, DefinitionError
from .._chat_values import Call, Role, Said, bytes_of
from .._request_repair import NO_ANSWER
from ..tools import Toolbox
from ..tools._remote_tools import AgentTool
from ..tools._results import whole_text_of
from ..tools._tool_spec import ToolSpec, marked
from ._calls import ModelCall, ToolCall
from ._history import StoredMessage, data_url
from ._turn import CURRENT, Adapter, HostedTurn, paused

OUTPUT = "structured_response"
"""The key under which LangChain's agents return structured output."""
REMOTE = "agentbus_tool"
"""The metadata key that marks the tools of other agents, whose calls are recorded by their toolbox."""
ROLES: dict[str, Role] = {"human": "user", "system": "system", "tool": "tool"}


class LangGraphAdapter(Adapter):
    """Runs a compiled graph."""

    framework: ClassVar[str] = "LangGraph"

    def __init__(self, graph: Any) -> None:
        if "messages" not in graph.channels:
            raise DefinitionError(
                "Hosted: the state of the graph has no `messages`, so the graph cannot receive a question. Derive the "
                "state from langgraph.graph.MessagesState"
            )
        self._graph = graph
        types = _classes(each.ValueType for key, each in graph.channels.items() if key != "messages")
        self._serializer = JsonPlusSerializer(pickle_fallback=False, allowed_msgpack_modules=types)
        graphs = [graph, *(each for _, each in graph.get_subgraphs(recurse=True))]
        nodes = [node.bound for each in graphs for node in getattr(each, "nodes", {}).values()]
        self._tools = {
            name: tool for node in nodes if isinstance(node, ToolNode) for name, tool in node.tools_by_name.items()
        }

    async def run(self, turn: HostedTurn) -> None:
        saver, calls = InMemorySaver(), _Callbacks(turn, self._tools)
        graph = self._graph.copy({"checkpointer": saver})
        config = _configuration(turn, graph)
        config["callbacks"] = [_AsyncCallbacks(calls), calls, *config.get("callbacks", ())]
        values = turn.history(self._values)
        if values["messages"]:
            versions: Any = dict.fromkeys(values, saver.get_next_version(None, None))
            checkpoint: Any = {**empty_checkpoint(), "channel_values": values, "channel_versions": versions}
            thread: Any = {"configurable": {"thread_id": turn.session, "checkpoint_ns": ""}}
            saver.put(thread, checkpoint, {"source": "update", "step": 0, "parents": {}}, versions)
        content: list[Any] = [{"type": "text", "text": turn.text}] if turn.text else []
        content += [{"type": "image_url", "image_url": {"url": data_url(image)}} for image in turn.images]
        asked = [HumanMessage(content if turn.images else turn.text)]
        if isinstance(graph.channels["messages"], LastValue):
            asked = [*values["messages"], *asked]  # without a reducer, the input replaces the history
        text = await self._stream(turn, graph, asked, config, calls)
        state = await graph.aget_state(config)
        if state.next or state.interrupts:
            raise paused("an interrupt")
        values = dict(state.values)
        output, messages = values.pop(OUTPUT, None), convert_to_messages(values.pop("messages"))
        last = messages[-1]
        answer = whole_text_of(output) if output is not None else "" if last.type == "human" else last.text
        if isinstance(last, AIMessage) and not (last.text.strip() or last.tool_calls):
            messages.pop()  # servers refuse an empty message
        if not isinstance(messages[-1], AIMessage):  # and a question after a question or a tool result
            messages.append(AIMessage(answer or NO_ANSWER.text))
        kind, data = self._serializer.dumps_typed(values)
        stored = [StoredMessage({"type": m.type, "data": m.model_dump(mode="json")}, _view(m)) for m in messages]
        await turn.save(stored, [kind, b64encode(data).decode()] if values else None)
        if not (_is_json(text) if output is not None else text.endswith(answer)):
            await turn.say(answer)

    async def _stream(self, turn: HostedTurn, graph: Any, asked: object, config: object, calls: _Callbacks) -> str:
        """Run the graph, stream the text of its models, and return that text."""
        turn._answers_refusal = calls.is_running
        silent, sent = "generate_structured_response" in graph.nodes, list[str]()
        events = graph.astream(
            {"messages": asked}, config, context=turn.deps, stream_mode="messages", subgraphs=True, durability="exit"
        )
        async with aclosing(events):
            async for _, (message, metadata) in events:
                path = [each.partition(":")[0] for each in metadata.get("langgraph_checkpoint_ns", "").split("|")]
                in_tool = isinstance(getattr(graph.nodes.get(path[0]), "bound", None), ToolNode)
                if isinstance(message, AIMessage) and not silent and not in_tool:
                    sent.append(str(message.text))
                    await turn.say(sent[-1])
        return "".join(sent)

    def _values(self, messages: list[Any], state: Any) -> dict[str, Any]:
        values: dict[str, Any] = self._serializer.loads_typed((state[0], b64decode(state[1]))) if state else {}
        return {**values, "messages": messages_from_dict(messages)}


def _configuration(turn: HostedTurn, graph: Any) -> dict[str, Any]:
    given: dict[str, Any] = dict(cast("Any", turn.deps)) if isinstance(turn.deps, Mapping) else {}
    config = given if "configurable" in given else {"configurable": {} if graph.context_schema else given}
    return {**config, "configurable": {**config["configurable"], "thread_id": turn.session}}


def _classes(annotations: Iterable[Any]) -> list[Any]:
    """Return the classes that the annotations of a state name. Stored state may create no other classes."""
    waiting, seen = list(annotations), list[Any]()
    while waiting:
        if (each := waiting.pop()) not in seen:
            seen.append(each)
            waiting += get_args(each)
            if isinstance(each, type):
                with suppress(NameError, TypeError):
                    waiting += get_type_hints(each).values()
    return [each for each in seen if isinstance(each, type) and each.__module__ not in ("builtins", "typing")]


def _is_json(text: str) -> bool:
    with suppress(ValueError):
        json.loads(text)
        return True
    return False


def _view(message: BaseMessage) -> Said:
    calls = message.tool_calls if isinstance(message, AIMessage) else []
    shown = tuple(Call(call["id"] or "", call["name"], "") for call in calls)
    return Said(ROLES.get(message.type, "assistant"), str(message.text), shown)


def as_langchain_tool(tool: AgentTool) -> BaseTool:
    """Return a LangChain tool that calls `tool` for the hosted turn in which it runs."""
    name, box = tool.name, Toolbox({tool.name: tool})

    def start(arguments: Mapping[str, Any], *, blocks: bool) -> Future[str]:
        if (turn := CURRENT.get()) is None:
            raise ConfigurationError(f"tool {name!r} is called over the bus. Run its graph with Hosted(graph)")
        if blocks and turn._in_loop():
            raise ConfigurationError(f"tool {name!r} would block the event loop. Use `await tool.ainvoke(...)`")
        return turn._submit(partial(turn._call, box, name, arguments))

    def blocking(**arguments: Any) -> str:
        return start(arguments, blocks=True).result()

    async def awaiting(**arguments: Any) -> str:
        return await asyncio.wrap_future(start(arguments, blocks=False))

    return StructuredTool(
        name=name,
        description=tool.offer.description,
        args_schema=dict(tool.offer.schema),
        func=blocking,
        coroutine=awaiting,
        metadata={REMOTE: name},
    )


class _Callbacks(BaseCallbackHandler):
    """Charges and records calls, in whichever thread LangChain makes them."""

    raise_error = run_inline = True

    def __init__(self, turn: HostedTurn, tools: Mapping[str, BaseTool]) -> None:
        self.turn = turn
        self._tools = tools
        self._models: dict[UUID, ModelCall] = {}
        self._running: dict[UUID, tuple[Any, ToolCall]] = {}

    def begin(self, prompts: list[Any], run_id: UUID, details: Mapping[str, Any]) -> Future[None]:
        messages = [each for prompt in prompts for each in ([prompt] if isinstance(prompt, str) else prompt)]
        texts = [(getattr(m, "content", m), getattr(m, "tool_calls", ""), " " * 8) for m in messages]
        parameters, metadata = details.get("invocation_params") or {}, details.get("metadata") or {}
        request = f"{texts}{parameters.get('tools', '')}{parameters.get('response_format', '')}"
        longest, name = metadata.get("ls_max_tokens"), metadata.get("ls_model_name", "")
        call = self._models[run_id] = self.turn.model_call(request, longest, name)
        return self.turn.begin(run_id, call)

    def is_running(self, tool: ToolSpec) -> bool:
        """Return whether the graph calls this method as a tool, so that its result goes straight to the model."""
        own, _ = self._running.get(getattr(ensure_config().get("callbacks"), "parent_run_id", None), (None, None))  # pyright: ignore[reportArgumentType, reportCallIssue]
        return any(marked(getattr(own, field, None)) is tool for field in ("func", "coroutine"))

    def on_chat_model_start(self, serialized: Any, messages: Any, *, run_id: UUID, **kwargs: Any) -> None:
        if run_id in self._models:
            return
        if not self.turn._in_loop():
            self.begin(messages, run_id, kwargs).result()
        elif self.turn._costs.budget is None and not self.turn.ctx.budget:
            self.begin(messages, run_id, kwargs)
        else:
            raise ConfigurationError(
                "an async node calls model.invoke(), which blocks the event loop, so no budget can be checked. Write "
                "`await model.ainvoke(...)`"
            )

    def on_llm_start(self, serialized: Any, prompts: Any, *, run_id: UUID, **kwargs: Any) -> None:
        self.on_chat_model_start(serialized, prompts, run_id=run_id, **kwargs)

    def on_llm_new_token(self, token: Any, *, run_id: UUID, **kwargs: Any) -> None:
        self.turn._check_running()  # stops a model call in a thread, which no cancellation reaches
        call, message = self._models[run_id], getattr(kwargs.get("chunk"), "message", None)
        unseen = [each.get("args") or "" for each in getattr(message, "tool_call_chunks", ())]
        unseen.append(getattr(message, "additional_kwargs", {}).get("reasoning_content") or "")
        if size := bytes_of(f"{token or ''}{''.join(unseen)}"):
            call.count(size)
        if 0 < call.longest < call.chunks:  # a callback cannot change the request
            raise AnswerCutOff(f"the answer was cut off at {call.longest} tokens. Raise longest=, or ask for less")

    def on_llm_end(self, response: LLMResult, *, run_id: UUID, **kwargs: Any) -> None:
        call = self._models[run_id]
        for generation in response.generations[0][:1]:
            message = getattr(generation, "message", None)
            if usage := getattr(message, "usage_metadata", None):
                call.used(usage["input_tokens"], usage["output_tokens"])
            elif not call.chunks:
                call.count(bytes_of(f"{generation.text}{getattr(message, 'tool_calls', '')}"))
        self.turn.end(run_id)

    def on_llm_error(self, error: BaseException, *, run_id: UUID, **kwargs: Any) -> None:
        self.turn.end(run_id, error)

    def on_tool_start(self, serialized: dict[str, Any], input_str: str, *, run_id: UUID, **kwargs: Any) -> None:
        name, own = serialized["name"], self._tools.get(serialized["name"])
        if (kwargs.get("metadata") or {}).get(REMOTE) != name:
            call = self.turn.tool_call(name, input_str, None if own is None else own.args)
            self._running[run_id] = own, call
            self.turn.begin(run_id, call)

    def on_tool_end(self, output: Any, *, run_id: UUID, **kwargs: Any) -> None:
        if run_id in self._running:
            self._running.pop(run_id)[1].result = getattr(output, "content", output)
            self.turn.end(run_id)

    def on_tool_error(self, error: BaseException, *, run_id: UUID, **kwargs: Any) -> None:
        self.turn.end(run_id, error)


class _AsyncCallbacks(BaseCallbackHandler):
    """Waits for the budgets of the model calls that are made in the node's event loop."""

    raise_error = run_inline = True

    def __init__(self, calls: _Callbacks) -> None:
        self._calls = calls

    async def on_chat_model_start(self, serialized: Any, messages: Any, *, run_id: UUID, **kwargs: Any) -> None:
        if self._calls.turn._in_loop():
            await asyncio.wrap_future(self._calls.begin(messages, run_id, kwargs))

    async def on_llm_start(self, serialized: Any, prompts: Any, *, run_id: UUID, **kwargs: Any) -> None:
        await self.on_chat_model_start(serialized, prompts, run_id=run_id, **kwargs)


ADAPTER = LangGraphAdapter
