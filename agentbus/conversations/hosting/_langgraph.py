# pyright: reportPrivateUsage=false, reportUnknownMemberType=false
"""The adapter for LangGraph.

Each turn runs a copy of the graph with an in-memory checkpointer that holds the session's state.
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

from langchain_core.messages import AIMessage, BaseMessage, HumanMessage, convert_to_messages, messages_from_dict
from langchain_core.tools import BaseTool, StructuredTool
from langgraph.channels import LastValue
from langgraph.checkpoint.base import empty_checkpoint
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer
from langgraph.prebuilt import ToolNode

from ...errors import ConfigurationError, DefinitionError
from .._chat_types import Call, Role, Said
from .._history_repair import NO_ANSWER
from ..tools import Toolbox
from ..tools._remote_tools import AgentTool
from ..tools._result_formatting import whole_text_of
from ._history import StoredMessage, data_url
from ._langchain_callbacks import REMOTE, CallTracker
from ._turn import CURRENT, Adapter, HostedTurn, paused

OUTPUT = "structured_response"
"""The key under which LangChain's agents return structured output."""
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
        saver, calls = InMemorySaver(), CallTracker(turn, self._tools)
        graph = self._graph.copy({"checkpointer": saver})
        config = _configuration(turn, graph)
        config["callbacks"] = [*calls.handlers(), *config.get("callbacks", ())]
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

    async def _stream(self, turn: HostedTurn, graph: Any, asked: object, config: object, calls: CallTracker) -> str:
        """Run the graph, stream the text of its models, and return that text."""
        turn._answers_refusal = calls.is_running
        silent, sent = not turn.streams or "generate_structured_response" in graph.nodes, list[str]()
        options = {**turn.options, "stream_mode": "messages", "subgraphs": True, "durability": "exit"}
        events = graph.astream({"messages": asked}, config, context=turn.deps, **options)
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


ADAPTER = LangGraphAdapter
