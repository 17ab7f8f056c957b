"""Runs agents of other frameworks on the bus.

* `Hosted` hosts an agent of Pydantic AI, the OpenAI Agents SDK or LangGraph.
* `langchain_tools` returns the tools of other agents for a LangGraph graph.
* `Adapter` is the base class for a further framework. Its `run` method receives a `HostedTurn`, and reports each
  `ModelCall` and `ToolCall` of the framework.
* `Image`, `ToolDefinition` and `StoredMessage` are the values that an adapter receives and stores.

Each framework has one adapter. `_work_scopes` gives each tool call and graph node its idempotency key, `_pauses` turns
a framework's pause into an approval, and `_langgraph_checkpointer` stores a graph's checkpoints in the session.
"""

from __future__ import annotations

from .._chat_types import Image, ToolDefinition
from ._agent import Hosted, langchain_tools
from ._calls import ModelCall, ToolCall
from ._history import StoredMessage
from ._turn import Adapter, HostedTurn

__all__ = [
    "Adapter",
    "Hosted",
    "HostedTurn",
    "Image",
    "ModelCall",
    "StoredMessage",
    "ToolCall",
    "ToolDefinition",
    "langchain_tools",
]
