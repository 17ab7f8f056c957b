# pyright: reportPrivateUsage=false, reportUnknownMemberType=false
"""The adapter for LangGraph, and the tools of other agents as LangChain tools."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any, ClassVar, get_args, get_type_hints

from langchain_core.tools import BaseTool, StructuredTool
from langgraph.channels import DeltaChannel
from langgraph.checkpoint.base import BaseCheckpointSaver
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer
from langgraph.prebuilt import ToolNode

from ..._support._type_aliases import unalias
from ..._support._validation import shown
from ...errors import ConfigurationError, DefinitionError
from .._wire_messages import Ask
from ..tools import Toolbox
from ..tools._direct_call_approval import RECORD
from ..tools._function_tool import Tool
from ._langchain_callbacks import REMOTE
from ._langchain_messages import FORMAT
from ._langgraph_attempt import CALLER
from ._langgraph_options import HostedGraph
from ._langgraph_run import GraphRun
from ._langgraph_tools import graph_call, record_tool_calls
from ._turn import CURRENT, Adapter, HostedTurn


class LangGraphAdapter(Adapter):
    """Runs a compiled graph. `Hosted` describes the options."""

    framework: ClassVar[str] = "LangGraph"
    durable: ClassVar[bool] = True
    _format = FORMAT

    def __init__(
        self,
        graph: Any,
        *,
        to_input: Callable[[Ask], Any] | None = None,
        to_answer: Callable[[Any], Any] | None = None,
        stream_nodes: Iterable[str] | None = None,
        own_checkpointer: bool = False,
        approve_interrupts: bool = False,
    ) -> None:
        for name, function in (("to_input", to_input), ("to_answer", to_answer)):
            if function is not None and not callable(function):
                raise DefinitionError(f"Hosted: {name}={shown(function)} is not a function. Write {name}=lambda ...")
        if "messages" not in graph.channels and not (to_input and to_answer):
            raise DefinitionError(
                "Hosted: the state of the graph has no `messages`, so the graph cannot receive a question. Pass "
                'to_input=lambda ask: {"topic": ask.text} and to_answer=lambda state: state["result"]'
            )
        if own_checkpointer and not isinstance(graph.checkpointer, BaseCheckpointSaver):
            raise DefinitionError(
                "Hosted: own_checkpointer=True, but the graph has none. Compile it with checkpointer=..., or leave the "
                "option out"
            )
        graphs = [graph, *(each for _, each in graph.get_subgraphs(recurse=True))]
        nodes = [(name, node.bound) for each in graphs for name, node in getattr(each, "nodes", {}).items()]
        channels = [item for each in graphs for item in getattr(each, "channels", {}).items()]
        fields = [getattr(each, "ValueType", None) for key, each in channels if key != "messages"]
        inputs = [kind for each in graphs for kind in getattr(getattr(each, "builder", None), "schemas", ())]
        types = _classes(fields) + [each for each in inputs if isinstance(each, type)]  # a `Send` stores a node's input
        tools = {
            key: tool for _, node in nodes if isinstance(node, ToolNode) for key, tool in node.tools_by_name.items()
        }
        self._hosted = HostedGraph(
            graph=graph if own_checkpointer else _with_snapshots(graph),
            serializer=JsonPlusSerializer(pickle_fallback=False, allowed_msgpack_modules=types),
            tools=tools,
            tool_nodes=frozenset(name for name, node in nodes if isinstance(node, ToolNode)),
            has_breakpoints=any(
                getattr(each, f"interrupt_{at}_nodes", ()) for each in graphs for at in ("before", "after")
            ),
            to_input=to_input,
            to_answer=to_answer,
            stream_nodes=_known_nodes(stream_nodes, {name for name, _ in nodes} - {"__start__"}),
            own_checkpointer=own_checkpointer,
            approve_interrupts=approve_interrupts,
        )

    async def run(self, turn: HostedTurn) -> None:
        RECORD.set(graph_call)
        turn._output = await turn.step("run the graph", lambda: GraphRun(self._hosted, turn).answer())


def _known_nodes(given: Iterable[str] | None, names: set[str]) -> frozenset[str] | None:
    if given is None:
        return None
    if isinstance(given, str) or not hasattr(given, "__iter__") or not (found := frozenset(given)) <= names:
        raise DefinitionError(
            f"Hosted: stream_nodes={shown(given)} is not a list of the graph's nodes. Choose from {sorted(names)}"
        )
    return found


def _with_snapshots(graph: Any) -> Any:
    """Make each `DeltaChannel` write its whole value, so that the latest checkpoint is enough."""
    channels: dict[str, Any] = dict(graph.channels)
    for name, channel in graph.channels.items():
        if isinstance(channel, DeltaChannel):
            channels[name] = copy(channels[name])
            channels[name].snapshot_frequency = 1
    return graph.copy({"channels": channels})


def _classes(annotations: Iterable[Any]) -> list[Any]:
    """Return the classes that the annotations of a state name. Stored state may create no other classes."""
    waiting, seen = list(annotations), list[Any]()
    while waiting:
        if (each := waiting.pop()) not in seen:
            seen.append(each)
            waiting += get_args(each)
            with suppress(NameError, TypeError):
                waiting += get_type_hints(each).values() if isinstance(each, type) else [unalias(each)]
    return [each for each in seen if isinstance(each, type) and each.__module__ not in ("builtins", "typing")]


def as_langchain_tool(name: str, tool: Tool) -> BaseTool:
    """Return a LangChain tool that calls `tool` for the hosted turn in which it runs."""
    box = Toolbox({name: tool})

    def start(arguments: Mapping[str, Any], *, blocks: bool) -> Future[str]:
        if (turn := CURRENT.get()) is None:
            raise ConfigurationError(f"tool {name!r} is called over the bus. Run its graph with Hosted(graph)")
        if blocks and turn._in_loop():
            raise ConfigurationError(f"tool {name!r} would block the event loop. Use `await tool.ainvoke(...)`")
        caller = CALLER.get()
        return turn._submit(partial(turn._call, box, name, arguments, caller.call_id if caller else ""))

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


record_tool_calls()
ADAPTER = LangGraphAdapter
