# pyright: reportPrivateUsage=false
"""Charges Pydantic AI's model requests to a budget, fits them into the context window, and streams the answers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from pydantic_ai import RunContext
from pydantic_ai import messages as native
from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering
from pydantic_ai.models import CompletedStreamedResponse, Model, ModelRequestParameters
from pydantic_ai.models.wrapper import WrapperModel
from pydantic_ai.settings import ModelSettings

from ...errors import AnswerCutOff
from .._chat_types import Said, bytes_of
from .._outages import MODEL
from ._calls import NO_FINISH, ModelCall
from ._own_tools import outlasting_in
from ._pydantic_messages import FORMAT, MESSAGES, Messages, merged, separated
from ._pydantic_steps import recorded_answer
from ._request_fitting import RequestFitter
from ._turn import HostedTurn

ModelRequester = Callable[[], Awaitable[native.ModelResponse]]


@dataclass
class TurnCapability(AbstractCapability[Any]):
    """Wraps the model and the tools of one run within a hosted turn."""

    turn: HostedTurn

    def get_ordering(self) -> CapabilityOrdering:
        return CapabilityOrdering(position="innermost")


class ChargedModel(WrapperModel):
    """Charges each request. It works in any thread, because a synchronous tool may run an agent with `run_sync`."""

    def __init__(self, wrapped: Model, turn: HostedTurn) -> None:
        super().__init__(wrapped)
        self._turn = turn

    async def request(
        self,
        messages: list[native.ModelMessage],
        model_settings: ModelSettings | None,
        model_request_parameters: ModelRequestParameters,
    ) -> native.ModelResponse:
        ask = partial(self._charged, messages, model_settings or {}, model_request_parameters)
        return await self._recorded(partial(outlasting_in, self._turn, MODEL, ask))

    async def _recorded(self, ask: ModelRequester) -> native.ModelResponse:
        """Make the request. A subclass makes it as a step."""
        return await ask()

    async def _charged(
        self, messages: list[native.ModelMessage], settings: ModelSettings, parameters: ModelRequestParameters
    ) -> native.ModelResponse:
        parts = [part for message in MESSAGES.dump_python(messages, mode="json") for part in message["parts"]]
        contents = [[part.get(key) for key in ("content", "args", "tool_name", "tool_call_id")] for part in parts]
        tools = [(each.name, each.description, each.parameters_json_schema) for each in parameters.tool_defs.values()]
        fixed = f"{tools}{[each.content for each in parameters.instruction_parts or ()]}{parameters.output_object}"
        own = (self.settings or {}) | settings
        call = self._turn.model_call(f"{contents}{fixed}", own.get("max_tokens"), self.model_name)

        async def attempt(fitted: Messages) -> native.ModelResponse:
            limited: ModelSettings = {**settings, "max_tokens": call.longest} if call.longest else settings
            return await self._send(call, merged(fitted), limited, parameters)

        async with call if self._turn._in_loop() else self._from_thread(call):
            fitter = RequestFitter(self._turn._fitting, FORMAT, call, separated(messages), bytes_of(fixed))
            response = await fitter.send(attempt)
            usage = response.usage
            counts = {"input_tokens": usage.input_tokens, "output_tokens": usage.output_tokens}
            cache = {"cached_tokens": usage.cache_read_tokens, "cache_write_tokens": usage.cache_write_tokens}
            call._billed({**usage.details, **counts, **cache})
            self._check(call, response)
        calls = {(each.tool_call_id, each.tool_name, str(each.args)): each for each in response.tool_calls}
        if len(calls) < len(response.tool_calls):  # some servers stream one call twice
            rest = [part for part in response.parts if not isinstance(part, native.ToolCallPart)]
            response = replace(response, parts=[*rest, *calls.values()])
        return response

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

    @asynccontextmanager
    async def _from_thread(self, call: ModelCall) -> AsyncGenerator[None]:
        await asyncio.wrap_future(self._turn.begin(call, call))
        try:
            yield
        except BaseException as error:
            self._turn.end(call, error)
            raise
        self._turn.end(call)

    async def _send(
        self, call: ModelCall, messages: list[native.ModelMessage], settings: ModelSettings, parameters: Any
    ) -> native.ModelResponse:
        response = await self.wrapped.request(messages, settings, parameters)
        call.count(bytes_of(f"{response.text or ''}{response.tool_calls}"))
        return response

    def _check(self, call: ModelCall, response: native.ModelResponse) -> None:
        """An inner agent deals with incomplete answers as it does on its own, unless agentbus has set the limit."""
        if response.finish_reason != "stop":
            call.check_length()


class AnsweringModel(ChargedModel):
    """The model of the hosted agent itself. Each request is a step, and its text is streamed to the caller.

    Attributes:
        cut_text: The text of an answer that has reached a length limit.
    """

    def __init__(self, wrapped: Model, turn: HostedTurn, streams: bool) -> None:
        super().__init__(wrapped, turn)
        self.cut_text = ""
        self._streams = streams
        self._chunks: list[str] = []
        turn._fitting.ask = self._ask

    async def _recorded(self, ask: ModelRequester) -> native.ModelResponse:
        def step(work: Any) -> Any:
            self._turn._paragraphs.start()
            return self._turn.step("ask the model", work, again="\n\n")

        try:
            return await recorded_answer(self._turn, step, ask)
        except AnswerCutOff:
            self.cut_text = "".join(self._chunks)
            raise

    async def _ask(self, text: str) -> str:
        question = [FORMAT.plain(Said("user", text))]
        return (
            await ChargedModel(self.wrapped, self._turn).request(question, None, ModelRequestParameters())
        ).text or ""

    def _check(self, call: ModelCall, response: native.ModelResponse) -> None:
        text, raw = response.text or "", (response.provider_details or {}).get("finish_reason")
        if error := call._incomplete(response.finish_reason, text) or call._incomplete(raw, text):
            raise error
        super()._check(call, response)

    async def _send(
        self, call: ModelCall, messages: list[native.ModelMessage], settings: ModelSettings, parameters: Any
    ) -> native.ModelResponse:
        if self._chunks and self._streams:  # An outage has broken the answer off, and it starts again.
            await self._turn.say("\n\n")
        self._chunks.clear()
        own = type(self.wrapped).request_stream is not Model.request_stream
        if not own or getattr(self.wrapped, "stream_function", True) is None:
            response = await self.wrapped.request(messages, settings, parameters)
            await self._received(call, response.text or "", str(response.tool_calls))
            return response
        async with self.wrapped.request_stream(messages, settings, parameters) as stream:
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
        response = stream.get()
        # Pydantic AI reports "stop" for a chat completion that has ended without a finish reason.
        is_broken = not getattr(stream, "_has_finish_reason", True) and response.finish_reason == "stop"
        if is_broken or (response.state == "incomplete" and response.finish_reason is None):
            return replace(response, provider_details={"finish_reason": NO_FINISH})
        return response

    async def _received(self, call: ModelCall, text: str, unseen: str = "") -> None:
        call._count(text, bytes_of(unseen))
        self._chunks.append(text)
        if self._streams:
            await self._turn.say(text)
