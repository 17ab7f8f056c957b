# pyright: reportPrivateUsage=false
"""Charges and fits the model calls of the OpenAI Agents SDK.

Handoffs and agents that are used as tools have models of their own, but they all inherit the run's configuration. The
configuration therefore names one model that forwards each call. An input filter, which runs just before each call,
notes which agent is calling.

The SDK discards the finish reason of a chat completion, and has no hook that sees it. The two functions that receive
completions are therefore wrapped. The wrappers do nothing outside of a hosted model call.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Sequence
from contextlib import aclosing
from contextvars import ContextVar
from dataclasses import dataclass, replace
from functools import partial, wraps
from hashlib import sha256
from typing import Any, cast

from agents import Agent, ItemHelpers, Model, ModelSettings, ModelTracing, OpenAIChatCompletionsModel, RunConfig
from agents.items import ModelResponse, TResponseStreamEvent
from agents.models.chatcmpl_stream_handler import ChatCmplStreamHandler
from agents.run_config import CallModelData
from pydantic import TypeAdapter

from ...errors import AnswerCutOff
from .._chat_types import Call, Said, bytes_of
from ._calls import NO_FINISH, ModelCall
from ._history import MessageFormat, data_url
from ._request_fitting import RequestFitter
from ._turn import HostedTurn

ITEMS = TypeAdapter(list[dict[str, Any]])
PREAMBLE = ("response.created", "response.queued", "response.in_progress", "response.failed", "error")
"""The events that can precede a refusal, which the Responses API sends within the stream."""


def _view(item: dict[str, Any]) -> Said:
    if "output" in item:
        return Said("tool", str(item["output"]), call_id=item.get("call_id", ""))
    content: Any = item.get("content") or ""
    text = content if isinstance(content, str) else "".join(part.get("text", "") for part in content)
    calls = (Call(item.get("call_id", ""), item["name"], str(item.get("arguments", ""))),) if "name" in item else ()
    return Said("user" if item.get("role") == "user" else "assistant", text, calls)


def _plain(message: Said) -> dict[str, Any]:
    content = [{"type": "input_text", "text": message.text}] if message.text else []
    content += [{"type": "input_image", "image_url": data_url(image), "detail": "auto"} for image in message.images]
    return {"role": message.role, "content": content if message.images else message.text}


def _with_text(item: dict[str, Any], text: str) -> dict[str, Any]:
    return {**item, "output": text} if "output" in item else _plain(Said("assistant", text))


FORMAT = MessageFormat[dict[str, Any]](
    _view, _plain, lambda item: ITEMS.dump_python([item], mode="json")[0], _with_text
)


@dataclass(slots=True)
class _Answer:
    """What the server has reported about one answer."""

    text: str = ""
    finish: str = ""
    usage: dict[str, Any] | None = None

    def read(self, completion: Any) -> None:
        """Take the finish reason and the usage from a chat completion or from one of its chunks."""
        for choice in (getattr(completion, "choices", None) or ())[:1]:
            self.finish = choice.finish_reason or self.finish
        if hasattr(usage := getattr(completion, "usage", None), "model_dump"):
            self.usage = cast("Any", usage).model_dump()


_calling: ContextVar[Agent[Any]] = ContextVar("agentbus_calling_agent")
_answer: ContextVar[_Answer | None] = ContextVar("agentbus_openai_answer", default=None)


class ForwardingModel(Model):
    """Charges each call to the budgets, and forwards it to the model that the SDK would have chosen.

    Args:
        turn: The turn.
        config: The user's configuration.
        is_outer: Returns whether the current call belongs to the hosted run, and not to an agent in one of its tools.

    Attributes:
        cut_text: The text of an answer that has reached a length limit.
    """

    def __init__(self, turn: HostedTurn, config: RunConfig, is_outer: Callable[[], bool]) -> None:
        self.cut_text = ""
        self._turn = turn
        self._config = config
        self._is_outer = is_outer

    def configured(self) -> RunConfig:
        """Return the user's configuration with this model."""
        return replace(self._config, model=self, call_model_input_filter=self._note_agent)

    def _note_agent(self, data: CallModelData[Any]) -> Any:
        _calling.set(data.agent)
        own = self._config.call_model_input_filter
        return own(data) if own else data.model_data

    def get_retry_advice(self, request: Any) -> Any:
        return self._model().get_retry_advice(request)

    async def get_response(self, *args: Any, **kwargs: Any) -> ModelResponse:
        return await self._respond(self._model(), _named(args, kwargs), self._limited)

    async def _respond(self, model: Model, named: dict[str, Any], limited: Callable[..., Any]) -> ModelResponse:
        async with self._call(model, named) as call:
            answer = _Answer()

            async def attempt(items: Sequence[Any]) -> ModelResponse:
                _answer.set(answer)
                return await model.get_response(**limited(named, call, items))

            response = await self._fitter(named, call).send(attempt)
            _rename_repeated(response.output, named["input"])
            call.count(bytes_of(str(response.output)))
            counts = ("input_tokens", "output_tokens", "input_tokens_details")
            call._billed({name: getattr(response.usage, name) for name in counts})
            call._billed(answer.usage or {})
            call.check_length()
            return response

    async def stream_response(self, *args: Any, **kwargs: Any) -> AsyncIterator[TResponseStreamEvent]:
        named, model, is_outer = _named(args, kwargs), self._model(), self._is_outer()
        if is_outer:
            self._turn._fitting.ask = partial(self._ask, model)
        async with self._call(model, named) as call:
            fitter, answer = self._fitter(named, call), _Answer()

            async def attempt(items: Sequence[Any]) -> tuple[AsyncGenerator[Any], list[Any]]:
                answer.finish = ""
                _answer.set(answer)
                stream = cast("AsyncGenerator[Any]", model.stream_response(**self._limited(named, call, items)))
                first = [await anext(stream, None)]
                while first[-1] is not None and first[-1].type in PREAMBLE:
                    first.append(await anext(stream, None))
                return stream, first

            try:
                stream, (*preamble, event) = await fitter.send(attempt)
            except Exception as error:
                call._billed(answer.usage or {})
                raise call._incomplete(answer.finish, "") or error  # noqa: B904
            async with aclosing(stream):
                for each in preamble:
                    yield each
                while event is not None:
                    self._inspect(event, call, answer, is_outer=is_outer)
                    items = getattr(getattr(event, "response", None), "output", None) or [getattr(event, "item", None)]
                    _rename_repeated(items, named["input"])
                    yield event
                    try:
                        event = await anext(stream, None)
                    except Exception as error:
                        call._billed(answer.usage or {})
                        if is_outer and isinstance(error, AnswerCutOff):
                            self.cut_text = answer.text
                        raise call._incomplete(answer.finish, answer.text) or error  # noqa: B904

    def _inspect(self, event: Any, call: ModelCall, answer: _Answer, *, is_outer: bool) -> None:
        """Count an event, and raise if it ends an incomplete answer."""
        try:
            if event.type == "response.output_text.delta":
                call._count(event.delta, 0)
                answer.text += event.delta
            elif isinstance(delta := getattr(event, "delta", None), str):
                call.count(bytes_of(delta))
            elif event.type in ("response.completed", "response.incomplete"):
                if usage := event.response.usage:
                    call._billed(answer.usage or usage.model_dump())
                finish = getattr(event.response.incomplete_details, "reason", answer.finish)
                if is_outer and (error := call._incomplete(finish, answer.text)):
                    raise error
                if finish != "stop":
                    call.check_length()
        except AnswerCutOff:
            self.cut_text = answer.text if is_outer else self.cut_text
            raise

    async def _ask(self, model: Model, text: str) -> str:
        def limited(named: dict[str, Any], call: ModelCall, _: object) -> dict[str, Any]:
            return named | {"model_settings": ModelSettings(max_tokens=call.longest or None)}

        arguments = (None, text, ModelSettings(), list[Any](), None, list[Any](), ModelTracing.DISABLED)
        named = _named(arguments, dict.fromkeys(("previous_response_id", "conversation_id", "prompt")))
        response = await self._respond(model, named, limited)
        return "".join(ItemHelpers.extract_last_text(each) or "" for each in response.output)

    def _model(self) -> Model:
        model = self._config.model or _calling.get().model
        return model if isinstance(model, Model) else self._config.model_provider.get_model(model)

    def _call(self, model: Model, named: dict[str, Any]) -> ModelCall:
        request = f"{named['input']}{_fixed(named)}"
        return self._turn.model_call(request, named["model_settings"].max_tokens, str(getattr(model, "model", "")))

    def _fitter(self, named: dict[str, Any], call: ModelCall) -> RequestFitter[Any]:
        items = (
            ItemHelpers.input_to_new_input_list(named["input"]) if isinstance(named["input"], str) else named["input"]
        )
        return RequestFitter[Any](self._turn._fitting, FORMAT, call, items, bytes_of(_fixed(named)))

    def _limited(self, named: dict[str, Any], call: ModelCall, items: Sequence[Any]) -> dict[str, Any]:
        own = given = named["model_settings"]
        if self._config.model is None:  # restore the defaults that belong to the name of the agent's model
            own = _calling.get().model_settings.resolve(given)
        usage = own.include_usage is not False
        settings = replace(own, tool_choice=given.tool_choice, max_tokens=call.longest or None, include_usage=usage)
        return named | {"model_settings": settings, "input": list(items)}


def _named(args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
    names = ("system_instructions", "input", "model_settings", "tools", "output_schema", "handoffs", "tracing")
    return dict(zip(names, args, strict=False)) | kwargs


def _fixed(named: dict[str, Any]) -> str:
    """Return the parts of a request that cannot be shortened."""
    fields = ("name", "description", "params_json_schema", "tool_name", "tool_description", "input_json_schema")
    tools = [[getattr(tool, field, "") for field in fields] for tool in (*named["tools"], *named["handoffs"])]
    output = named["output_schema"]
    schema = "" if output is None or output.is_plain_text() else output.json_schema()
    return f"{named['system_instructions']}{tools}{schema}"


def _rename_repeated(output: Iterable[Any], history: Any) -> None:
    """Give a tool call a new id if its server has used the id before, because the SDK drops calls with the same id."""
    for item in output:
        if getattr(item, "type", "") == "function_call" and not isinstance(history, str):
            used = {each.get("call_id") for each in history}
            while item.call_id in used:
                item.call_id = sha256(item.call_id.encode()).hexdigest()[:9]  # Mistral requires nine characters


def _read_completions() -> None:
    fetch: Any = OpenAIChatCompletionsModel._fetch_response  # pyright: ignore[reportUnknownMemberType]
    handle: Any = vars(ChatCmplStreamHandler)["handle_stream"].__func__

    @wraps(fetch)
    async def fetched(*args: Any, **kwargs: Any) -> Any:
        completion = await fetch(*args, **kwargs)
        if answer := _answer.get():
            answer.read(completion)
        return completion

    async def chunks(stream: Any, answer: _Answer) -> AsyncIterator[Any]:
        async for chunk in stream:
            answer.read(chunk)
            yield chunk
        answer.finish = answer.finish or NO_FINISH

    @wraps(handle)
    def handled(cls: Any, response: Any, stream: Any, *args: Any, **kwargs: Any) -> Any:
        answer = _answer.get()
        return handle(cls, response, chunks(stream, answer) if answer else stream, *args, **kwargs)

    cast("Any", OpenAIChatCompletionsModel)._fetch_response = fetched
    cast("Any", ChatCmplStreamHandler).handle_stream = classmethod(handled)


_read_completions()
