# pyright: reportPrivateUsage=false, reportUnknownMemberType=false
"""Charges and records the model calls and tool calls of a LangGraph graph.

LangChain ignores the errors of asynchronous callbacks in synchronous code. A synchronous callback therefore charges the
calls that the asynchronous callbacks have not seen.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from concurrent.futures import Future
from typing import Any
from uuid import UUID

from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.outputs import LLMResult
from langchain_core.runnables import ensure_config
from langchain_core.tools import BaseTool

from ...errors import ConfigurationError
from .._chat_types import bytes_of
from ..tools._tool_spec import ToolSpec, marked
from ._calls import ModelCall, ToolCall, cut_off
from ._turn import HostedTurn

REMOTE = "agentbus_tool"
"""The metadata key that marks the tools of other agents, whose calls are recorded by their toolbox."""


class CallTracker(BaseCallbackHandler):
    """Charges and records calls, in whichever thread LangChain makes them."""

    raise_error = run_inline = True

    def __init__(self, turn: HostedTurn, tools: Mapping[str, BaseTool]) -> None:
        self.turn = turn
        self.reserving: dict[UUID, Future[None]] = {}
        self._tools = tools
        self._models: dict[UUID, ModelCall] = {}
        self._running: dict[UUID, tuple[Any, ToolCall]] = {}

    def handlers(self) -> list[BaseCallbackHandler]:
        """Return the callback handlers of the turn, in the order in which they must run."""
        return [_StartReservation(self), self, _AwaitReservation(self)]

    def begin(self, prompts: list[Any], run_id: UUID, details: Mapping[str, Any]) -> Future[None]:
        messages = [each for prompt in prompts for each in ([prompt] if isinstance(prompt, str) else prompt)]
        texts = [(getattr(m, "content", m), getattr(m, "tool_calls", ""), " " * 8) for m in messages]
        parameters: Mapping[str, Any] = details.get("invocation_params") or {}
        metadata: Mapping[str, Any] = details.get("metadata") or {}
        request = f"{texts}{parameters.get('tools', '')}{parameters.get('response_format', '')}"
        longest, name = metadata.get("ls_max_tokens"), metadata.get("ls_model_name", "")
        call = self._models[run_id] = self.turn.model_call(request, longest, name)
        return self.turn.begin(run_id, call)

    def is_running(self, tool: ToolSpec) -> bool:
        """Return whether the graph calls this method as a tool, so that its result goes straight to the model."""
        run_id: Any = getattr(ensure_config().get("callbacks"), "parent_run_id", None)
        own = self._running[run_id][0] if run_id in self._running else None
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
            raise cut_off(call.longest)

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


class _StartReservation(BaseCallbackHandler):
    """Reserves the cost of the model calls that are made in the node's event loop."""

    raise_error = run_inline = True

    def __init__(self, calls: CallTracker) -> None:
        self._calls = calls

    async def on_chat_model_start(self, serialized: Any, messages: Any, *, run_id: UUID, **kwargs: Any) -> None:
        if self._calls.turn._in_loop():
            self._calls.reserving[run_id] = self._calls.begin(messages, run_id, kwargs)

    async def on_llm_start(self, serialized: Any, prompts: Any, *, run_id: UUID, **kwargs: Any) -> None:
        if self._calls.turn._in_loop():
            await asyncio.wrap_future(self._calls.begin(prompts, run_id, kwargs))


class _AwaitReservation(BaseCallbackHandler):
    """Waits for the reservation. An error of an inline handler would leave the other handlers unawaited."""

    raise_error = True
    ignore_llm = ignore_chain = ignore_agent = ignore_retriever = ignore_custom_event = True  # pyright: ignore

    def __init__(self, calls: CallTracker) -> None:
        self._calls = calls

    async def on_chat_model_start(self, serialized: Any, messages: Any, *, run_id: UUID, **kwargs: Any) -> None:
        if reserving := self._calls.reserving.pop(run_id, None):
            await asyncio.wrap_future(reserving)
