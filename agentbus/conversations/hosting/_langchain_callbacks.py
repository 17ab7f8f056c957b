# pyright: reportPrivateUsage=false, reportUnknownMemberType=false
"""Charges, fits and records the model calls and tool calls of a LangGraph graph.

LangChain ignores the errors of asynchronous callbacks in synchronous code, and does not keep handlers in order. So
whichever handler runs first starts the reservation of a call, and an asynchronous handler waits for it.

A callback cannot change a request, and ``wrap_model_call`` must be set when a ``create_agent`` is built. The public
``generate`` starts the callbacks, so each shortened attempt would count as a new call. The two private methods below it
are therefore wrapped. The wrappers do nothing for calls that do not belong to a hosted turn.

A request cannot be shortened if the graph calls ``model.astream(...)`` itself, or puts its history into one string. If
the turn has sent nothing yet, it is then repeated with the newer half of the history, without a summary.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from functools import partial, wraps
from typing import Any, cast
from uuid import UUID

from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessageChunk, BaseMessage
from langchain_core.outputs import ChatResult, LLMResult
from langchain_core.runnables import ensure_config
from langchain_core.tools import BaseTool

from ...errors import AnswerCutOff, ConfigurationError, ModelFailed
from .._chat_types import bytes_of
from ..sessions._history_trimming import NO_RESULT
from ..tools._result_formatting import cut
from ..tools._tool_spec import ToolSpec, marked
from ._calls import NO_FINISH, ModelCall, ToolCall, cut_off
from ._chat_streams import checked_streams
from ._langchain_messages import FORMAT, filled, repair_calls
from ._request_fitting import RequestFitter
from ._turn import HostedTurn

REMOTE = "agentbus_tool"
"""The metadata key that marks the tools of other agents, whose calls are recorded by their toolbox."""


class CallTracker(BaseCallbackHandler):
    """Charges and records calls, in whichever thread LangChain makes them.

    Attributes:
        ran: The name, the arguments and the result of each tool call that a model has requested, by its id.
        cut: The text and the error of each answer that has reached a length limit. Such an answer may be only a note
            for the graph itself, so it fails the turn only if it becomes the final output.
    """

    raise_error = run_inline = True

    def __init__(self, turn: HostedTurn, tools: Mapping[str, BaseTool]) -> None:
        self.turn = turn
        self.ran: dict[str, list[Any]] = {}
        self.cut: list[tuple[str, ModelFailed]] = []
        self.unawaited: set[UUID] = set()
        self._tools = tools
        self._models: dict[UUID, ModelCall] = {}
        self._streamed: dict[UUID, list[AIMessageChunk]] = {}  # the chunks that have pieces of tool calls
        self._reserving: dict[UUID, Future[None]] = {}
        self._running: dict[UUID, tuple[Any, ToolCall]] = {}
        self._call_ids: dict[UUID, str] = {}

    def handlers(self) -> list[BaseCallbackHandler]:
        """Return the callback handlers of the turn."""
        return [self, _AwaitCompletionModel(self), _AwaitChatModel(self)]

    def begin(self, prompts: list[Any], run_id: UUID, details: Mapping[str, Any]) -> Future[None]:
        """Start the reservation of a model call, unless another handler has done so."""
        if run_id not in self._reserving:
            messages = [each for prompt in prompts for each in ([prompt] if isinstance(prompt, str) else prompt)]
            texts = [(getattr(m, "content", m), getattr(m, "tool_calls", ""), " " * 8) for m in messages]
            metadata: Mapping[str, Any] = details.get("metadata") or {}
            request = f"{texts}{_fixed(details.get('invocation_params') or {})}"
            longest, name = metadata.get("ls_max_tokens"), metadata.get("ls_model_name", "")
            call = self._models[run_id] = self.turn.model_call(request, longest, name)
            self._reserving[run_id] = self.turn.begin(run_id, call)
            self.unawaited.add(run_id)
        return self._reserving[run_id]

    async def reserved(self, prompts: list[Any], run_id: UUID, details: Mapping[str, Any]) -> None:
        """Wait for the reservation of an asynchronous call in the node's event loop."""
        if self.turn._in_loop():
            await asyncio.wrap_future(self.begin(prompts, run_id, details))
            self.unawaited.discard(run_id)

    def check_reserved(self, run_id: UUID) -> None:
        """Raise if a synchronous call blocks the event loop, which has to check the budget."""
        if run_id in self.unawaited and (self.turn._costs.budget is not None or self.turn.ctx.budget):
            raise ConfigurationError(
                "an async node calls model.invoke(), which blocks the event loop, so no budget can be checked. Write "
                "`await model.ainvoke(...)`"
            )

    def fitter(
        self, model: BaseChatModel, run_id: UUID, messages: Sequence[BaseMessage], options: Mapping[str, Any]
    ) -> RequestFitter[BaseMessage]:
        """Return the object that shortens the request of a call."""
        call = self._models[run_id]
        call._negotiation = None  # the request has no limit of agentbus that could be lowered
        self.turn._fitting.ask = partial(self._ask, model)
        return RequestFitter(self.turn._fitting, FORMAT, call, list(map(filled, messages)), bytes_of(_fixed(options)))

    def repaired(self, run_id: UUID, result: ChatResult) -> ChatResult:
        """Undo what streaming has done to the tool calls of an answer."""
        for each in result.generations:
            repair_calls(each.message, self._streamed.get(run_id, []) if len(result.generations) == 1 else [])
        return result

    async def _ask(self, model: BaseChatModel, text: str) -> str:
        return str((await model.ainvoke(text, {"callbacks": self.handlers(), "tags": ["nostream"]})).text)

    def is_running(self, tool: ToolSpec) -> bool:
        """Return whether the graph calls this method as a tool, so that its result goes straight to the model."""
        run_id: Any = getattr(ensure_config().get("callbacks"), "parent_run_id", None)
        own = self._running[run_id][0] if run_id in self._running else None
        return any(marked(getattr(own, field, None)) is tool for field in ("func", "coroutine"))

    def on_chat_model_start(self, serialized: Any, messages: Any, *, run_id: UUID, **kwargs: Any) -> None:
        reserving = self.begin(messages, run_id, kwargs)
        if not self.turn._in_loop():
            reserving.result()
            self.unawaited.discard(run_id)

    def on_llm_start(self, serialized: Any, prompts: Any, *, run_id: UUID, **kwargs: Any) -> None:
        self.on_chat_model_start(serialized, prompts, run_id=run_id, **kwargs)

    def on_llm_new_token(self, token: Any, *, run_id: UUID, **kwargs: Any) -> None:
        self.turn._check_running()  # stops a model call in a thread, which no cancellation reaches
        self.check_reserved(run_id)
        call, message = self._models[run_id], getattr(kwargs.get("chunk"), "message", None)
        unseen = [each.get("args") or "" for each in getattr(message, "tool_call_chunks", ())]
        self._streamed.setdefault(run_id, []).extend([cast("Any", message)] if unseen else [])
        unseen.append(getattr(message, "additional_kwargs", {}).get("reasoning_content") or "")
        if token or any(unseen):
            call._count(str(token or ""), bytes_of("".join(unseen)))
        if 0 < call.longest < call.chunks:  # each provider has its own name for a limit, so none is sent
            raise cut_off(call.longest)

    def on_llm_end(self, response: LLMResult, *, run_id: UUID, **kwargs: Any) -> None:
        call, generation = self._models[run_id], next(iter(response.generations[0]), None)
        message, text = getattr(generation, "message", None), getattr(generation, "text", "")
        if usage := getattr(message, "usage_metadata", None):
            call._billed({**usage, "reasoning_tokens": usage.get("output_token_details", {}).get("reasoning")})
        elif not call.chunks:
            call.count(bytes_of(f"{text}{getattr(message, 'tool_calls', '')}"))
        self.turn.end(run_id)
        self.check_reserved(run_id)
        facts: Mapping[str, Any] = getattr(message, "response_metadata", None) or {}
        reasons = [facts.get(key) for key in ("finish_reason", "stop_reason", "stopReason", "done_reason")]
        reasons.append(cast("Any", facts.get("incomplete_details") or {}).get("reason"))
        is_real = self._streamed.pop(run_id, None) is not None and "model_provider" in facts  # fakes give no reason
        if is_real and not any(value for key, value in facts.items() if "reason" in key.lower() or key == "status"):
            reasons.append(NO_FINISH)
        if error := next(filter(None, (call._incomplete(each, text) for each in reasons if each)), None):
            has_calls = getattr(message, "tool_calls", None) or getattr(message, "invalid_tool_calls", None)
            if has_calls or not isinstance(error, AnswerCutOff):
                raise error
            self.cut.append((text, error))

    def on_llm_error(self, error: BaseException, *, run_id: UUID, **kwargs: Any) -> None:
        self.turn.end(run_id, error)

    def on_tool_start(self, serialized: dict[str, Any], input_str: str, *, run_id: UUID, **kwargs: Any) -> None:
        name, own = serialized["name"], self._tools.get(serialized["name"])
        if call_id := kwargs.get("tool_call_id"):
            self._call_ids[run_id], self.ran[call_id] = call_id, [name, kwargs.get("inputs") or {}, NO_RESULT]
        if (kwargs.get("metadata") or {}).get(REMOTE) != name:
            call = self.turn.tool_call(name, input_str, None if own is None else own.args)
            self._running[run_id] = own, call
            self.turn.begin(run_id, call)

    def on_tool_end(self, output: Any, *, run_id: UUID, **kwargs: Any) -> None:
        if run_id in self._call_ids:
            self.ran[self._call_ids[run_id]][2] = cut(str(getattr(output, "content", output)))
        if run_id in self._running:
            self._running.pop(run_id)[1].result = getattr(output, "content", output)
            self.turn.end(run_id)

    def on_tool_error(self, error: BaseException, *, run_id: UUID, **kwargs: Any) -> None:
        self.turn.end(run_id, error)


class _AwaitCompletionModel(BaseCallbackHandler):
    """Waits for the reservation of a model that completes a string."""

    raise_error = run_inline = True
    ignore_chat_model = ignore_chain = True  # pyright: ignore

    def __init__(self, calls: CallTracker) -> None:
        self._calls = calls

    async def on_llm_start(self, serialized: Any, prompts: Any, *, run_id: UUID, **kwargs: Any) -> None:
        await self._calls.reserved(prompts, run_id, kwargs)


class _AwaitChatModel(BaseCallbackHandler):
    """Waits for the reservation. An error of an inline handler would leave the other handlers unawaited."""

    raise_error = True
    ignore_llm = ignore_chain = ignore_agent = ignore_retriever = ignore_custom_event = True  # pyright: ignore

    def __init__(self, calls: CallTracker) -> None:
        self._calls = calls

    async def on_chat_model_start(self, serialized: Any, messages: Any, *, run_id: UUID, **kwargs: Any) -> None:
        await self._calls.reserved(messages, run_id, kwargs)


def _fixed(options: Mapping[str, Any]) -> str:
    return f"{options.get('tools', '')}{options.get('response_format', '')}"


def _tracker(run_manager: Any) -> CallTracker | None:
    return next((each for each in getattr(run_manager, "handlers", ()) if isinstance(each, CallTracker)), None)


def _fit_requests() -> None:
    generate: Any = BaseChatModel._generate_with_cache
    agenerate: Any = BaseChatModel._agenerate_with_cache

    @wraps(agenerate)
    async def awaiting(model: Any, messages: Any, stop: Any = None, run_manager: Any = None, **options: Any) -> Any:
        attempt = partial(agenerate, model, stop=stop, run_manager=run_manager, **options)
        if (calls := _tracker(run_manager)) is None:
            return await attempt(messages)
        result = await calls.fitter(model, run_manager.run_id, messages, options).send(attempt)
        return calls.repaired(run_manager.run_id, result)

    @wraps(generate)
    def blocking(model: Any, messages: Any, stop: Any = None, run_manager: Any = None, **options: Any) -> Any:
        attempt = partial(generate, model, stop=stop, run_manager=run_manager, **options)
        if (calls := _tracker(run_manager)) is None:
            return attempt(messages)
        calls.check_reserved(run_manager.run_id)
        fitter = calls.fitter(model, run_manager.run_id, messages, options)
        while True:
            if fitter.wants_summary and not calls.turn._in_loop():
                calls.turn._submit(fitter.summarize).result()
            try:
                with checked_streams(fitter._call.longest):
                    result = attempt(fitter.request())
            except Exception as error:
                if not fitter.repeats(error):
                    raise
            else:
                fitter.accepted()
                return calls.repaired(run_manager.run_id, result)

    cast("Any", BaseChatModel)._generate_with_cache = blocking
    cast("Any", BaseChatModel)._agenerate_with_cache = awaiting


_fit_requests()
