"""The adapter for Pydantic AI. A capability wraps the model and the tools of each run."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, ClassVar

from pydantic import TypeAdapter
from pydantic_ai import DeferredToolRequests, FunctionToolset, RunContext, Tool
from pydantic_ai import messages as native
from pydantic_ai.agent import AbstractAgent
from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering, ReinjectSystemPrompt
from pydantic_ai.exceptions import ModelRetry, ToolFailed
from pydantic_ai.models import CompletedStreamedResponse, Model, ModelRequestContext, ModelRequestParameters
from pydantic_ai.models.wrapper import WrapperModel
from pydantic_ai.settings import ModelSettings
from pydantic_ai.toolsets import AbstractToolset, ToolsetTool, WrapperToolset

from ...errors import BudgetExceeded, Refused
from .._chat_types import Call, Said, ToolDefinition, bytes_of
from .._history_repair import NO_ANSWER
from ..tools._result_formatting import whole_text_of
from ._calls import ModelCall
from ._history import StoredMessage
from ._turn import Adapter, HostedTurn, paused

MESSAGES = native.ModelMessagesTypeAdapter
RESULT = TypeAdapter[Any](native.ToolReturn)


class PydanticAdapter(Adapter):
    """Runs a ``pydantic_ai.Agent``."""

    framework: ClassVar[str] = "Pydantic AI"
    durable: ClassVar[bool] = True

    def __init__(self, agent: AbstractAgent[Any, Any]) -> None:
        self._agent = agent

    async def run(self, turn: HostedTurn) -> None:
        images = [native.BinaryContent(image.data, media_type=image.media_type) for image in turn.images]
        is_text = turn.options.get("output_type", self._agent.output_type) is str
        bus = _BusCapability(turn, streams=turn.streams and is_text)
        result = await self._agent.run(
            [*filter(None, [turn.text]), *images] if images else turn.text,
            message_history=turn.history(lambda messages, _: MESSAGES.validate_json(whole_text_of(messages))),
            deps=turn.deps,
            capabilities=[ReinjectSystemPrompt(), bus],  # the system prompt is dropped with the first turn
            infer_name=False,
            **turn.options,
        )
        if isinstance(result.output, DeferredToolRequests):
            raise paused("a deferred tool")
        messages, output = result.all_messages(), whole_text_of(result.output)
        if not isinstance(messages[-1], native.ModelResponse):  # servers refuse a question after a tool result
            messages = [*messages, native.ModelResponse([native.TextPart(output or NO_ANSWER.text)])]
        values = MESSAGES.dump_python(messages, mode="json")
        await turn.save([StoredMessage(value, _view(each)) for value, each in zip(values, messages, strict=True)])
        sent = (result.response.text or "") if bus.streams else ""
        if not "".join(sent.split()).endswith("".join(output.split())):  # a validator may have changed the text
            await turn.say(f"\n\n{output}" if sent else output)


def _tool(turn: HostedTurn, offer: ToolDefinition) -> Tool[Any]:
    async def call(**arguments: Any) -> str:
        return await turn.call_tool(offer.name, arguments)

    return Tool[Any].from_schema(call, offer.name, offer.description, dict(offer.schema))


def _view(message: native.ModelMessage) -> Said:
    if isinstance(message, native.ModelResponse):
        calls = tuple(Call(call.tool_call_id, call.tool_name, "") for call in message.tool_calls)
        return Said("assistant", message.text or "", calls)
    results = [part for part in message.parts if isinstance(part, native.ToolReturnPart)]
    asked = [part.content for part in message.parts if isinstance(part, native.UserPromptPart)]
    if results or not asked:
        return Said("tool", "".join(str(part.content) for part in results))
    texts = (text for each in asked for text in ([each] if isinstance(each, str) else each))
    return Said("user", "\n".join(text for text in texts if isinstance(text, str)))


@dataclass
class _BusCapability(AbstractCapability[Any]):
    turn: HostedTurn
    streams: bool

    def get_ordering(self) -> CapabilityOrdering:
        return CapabilityOrdering(position="innermost")

    async def prepare_model_request(
        self, ctx: RunContext[Any], request_context: ModelRequestContext
    ) -> ModelRequestContext:
        return replace(request_context, model=_ChargedModel(request_context.model, self.turn, self.streams))

    def get_wrapper_toolset(self, toolset: AbstractToolset[Any]) -> AbstractToolset[Any]:
        found = FunctionToolset[Any]([_tool(self.turn, each) for each in self.turn.tools])
        return _RecordedTools(toolset, self.turn, found)


class _ChargedModel(WrapperModel):
    """Makes each request a step that is charged to the budgets, and streams its text to the caller."""

    def __init__(self, wrapped: Model, turn: HostedTurn, streams: bool) -> None:
        super().__init__(wrapped)
        self._turn = turn
        self._streams = streams

    async def request(
        self,
        messages: list[native.ModelMessage],
        model_settings: ModelSettings | None,
        model_request_parameters: ModelRequestParameters,
    ) -> native.ModelResponse:
        outcomes: list[native.ModelResponse | Exception] = []

        async def ask() -> str | None:
            try:
                response = await self._charged(messages, model_settings or {}, model_request_parameters)
            except Exception as error:
                outcomes.append(error)
                return None
            outcomes.append(response)
            return MESSAGES.dump_json([response]).decode()

        # A replay skips the failed attempts, because it cannot restore their exceptions for the framework's retries.
        while (stored := await self._turn.step("ask the model", ask, again="\n\n")) is None and not outcomes:
            pass
        outcome = outcomes[0] if outcomes else MESSAGES.validate_json(str(stored))[0]
        if isinstance(outcome, Exception):
            raise outcome
        assert isinstance(outcome, native.ModelResponse)
        if not outcomes:
            self._turn._costs.tokens += outcome.usage.total_tokens  # pyright: ignore[reportPrivateUsage]
        return outcome

    @asynccontextmanager
    async def request_stream(
        self,
        messages: list[native.ModelMessage],
        model_settings: ModelSettings | None,
        model_request_parameters: ModelRequestParameters,
        run_context: RunContext[Any] | None = None,
    ) -> AsyncGenerator[CompletedStreamedResponse]:
        response = await self.request(messages, model_settings, model_request_parameters)
        yield CompletedStreamedResponse(response, model_request_parameters=model_request_parameters, replay_events=True)

    async def _charged(
        self, messages: list[native.ModelMessage], settings: ModelSettings, parameters: ModelRequestParameters
    ) -> native.ModelResponse:
        parts = [part for message in MESSAGES.dump_python(messages, mode="json") for part in message["parts"]]
        contents = [[part.get(key) for key in ("content", "args", "tool_name", "tool_call_id")] for part in parts]
        tools = [(each.name, each.description, each.parameters_json_schema) for each in parameters.tool_defs.values()]
        request = f"{contents}{tools}{parameters.instruction_parts}{parameters.output_object}"
        own = (self.settings or {}) | settings
        async with self._turn.model_call(request, own.get("max_tokens"), self.model_name) as call:
            limited: ModelSettings = {**settings, "max_tokens": call.longest} if call.longest else settings
            response = await self._streamed(call, partial(self.wrapped.request_stream, messages, limited, parameters))
            if response is None:
                response = await self.wrapped.request(messages, limited, parameters)
                await self._received(call, response.text or "", str(response.tool_calls))
            call.used(response.usage.input_tokens, response.usage.output_tokens)
            if response.finish_reason != "stop":
                call.check_length()
            return response

    async def _streamed(self, call: ModelCall, request: Any) -> native.ModelResponse | None:
        """Return the response, or None if the model cannot stream."""
        own = type(self.wrapped).request_stream is not Model.request_stream
        if not own or getattr(self.wrapped, "stream_function", True) is None:
            return None
        async with request() as stream:
            async for event in stream:
                match event:
                    case native.PartStartEvent(part=native.TextPart(content=text)):
                        await self._received(call, text)
                    case native.PartDeltaEvent(delta=native.TextPartDelta(content_delta=text)):
                        await self._received(call, text)
                    case native.PartStartEvent(part=part):
                        await self._received(call, "", str(getattr(part, "args", getattr(part, "content", ""))))
                    case native.PartDeltaEvent(delta=delta):
                        unseen = getattr(delta, "args_delta", getattr(delta, "content_delta", ""))
                        await self._received(call, "", str(unseen))
                    case _:
                        pass
        return stream.get()

    async def _received(self, call: ModelCall, text: str, unseen: str = "") -> None:
        call.count(bytes_of(text + unseen))
        if self._streams:
            await self._turn.say(text)


@dataclass
class _RecordedTools(WrapperToolset[Any]):
    """Makes each tool call a step, and records the calls of the agent's own tools.

    The tools of other agents are added here, so that an own tool can hide one that has the same name.
    """

    turn: HostedTurn
    found: FunctionToolset[Any]

    async def get_tools(self, ctx: RunContext[Any]) -> dict[str, ToolsetTool[Any]]:
        return await self.found.get_tools(ctx) | await self.wrapped.get_tools(ctx)

    async def call_tool(
        self, name: str, tool_args: dict[str, Any], ctx: RunContext[Any], tool: ToolsetTool[Any]
    ) -> Any:
        results: list[Any] = []

        async def call() -> tuple[str, str]:
            try:
                results.append(await self._recorded(name, tool_args, ctx, tool))
            except (ModelRetry, ToolFailed) as error:
                return "retry" if isinstance(error, ModelRetry) else "failed", error.message
            if not self.turn.durable:
                return "result", ""
            is_whole = type(results[0]) is native.ToolReturn
            return "result", RESULT.dump_json(results[0] if is_whole else native.ToolReturn(results[0])).decode()

        kind, text = await self.turn.step(f"call {name} {ctx.tool_call_id}", call)
        if kind != "result":
            raise ModelRetry(text) if kind == "retry" else ToolFailed(text)
        return results[0] if results else RESULT.validate_json(text)

    async def _recorded(
        self, name: str, arguments: dict[str, Any], ctx: RunContext[Any], tool: ToolsetTool[Any]
    ) -> Any:
        if tool.toolset is self.found:
            return await self.found.call_tool(name, arguments, ctx, tool)
        try:
            async with self.turn.tool_call(name, str(arguments), tool.tool_def.parameters_json_schema) as call:
                call.result = await self.wrapped.call_tool(name, arguments, ctx, tool)
        except BudgetExceeded:
            raise
        except Refused as error:
            return str(error)
        return call.result


ADAPTER = PydanticAdapter
