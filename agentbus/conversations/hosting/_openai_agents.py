"""The adapter for the OpenAI Agents SDK.

Handoffs and agents that are used as tools have models of their own, but they all inherit the run's configuration. The
configuration therefore names one model that forwards each call. An input filter, which runs just before each call,
notes which agent is calling.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Iterable
from contextlib import aclosing
from contextvars import ContextVar
from dataclasses import replace
from hashlib import sha256
from typing import Any, ClassVar, cast

from agents import Agent, FunctionTool, Model, ModelSettings, MultiProvider, RunConfig, RunHooks, Runner
from agents.items import ModelResponse, TResponseInputItem, TResponseStreamEvent
from agents.run_config import CallModelData, ModelInputData
from pydantic import TypeAdapter

from .._chat_types import Call, Said, ToolDefinition, bytes_of
from .._history_repair import NO_ANSWER
from ..tools._result_formatting import whole_text_of
from ._calls import ModelCall
from ._history import StoredMessage, data_url
from ._turn import Adapter, HostedTurn, paused

ITEMS = TypeAdapter(list[dict[str, Any]])
_calling: ContextVar[Agent[Any]] = ContextVar("agentbus_calling_agent")


class OpenAIAdapter(Adapter):
    """Runs an ``agents.Agent``."""

    framework: ClassVar[str] = "the OpenAI Agents SDK"

    def __init__(self, agent: Agent[Any]) -> None:
        self._agent = agent
        self._provider = MultiProvider()

    async def run(self, turn: HostedTurn) -> None:
        own = {tool.name for tool in self._agent.tools}
        found = [_tool(turn, each) for each in turn.tools if each.name not in own]
        agent = self._agent.clone(tools=[*self._agent.tools, *found]) if found else self._agent
        content = [{"type": "input_text", "text": turn.text}] if turn.text else []
        content += [{"type": "input_image", "image_url": data_url(image), "detail": "auto"} for image in turn.images]
        items = [*turn.history(_items), {"role": "user", "content": content if turn.images else turn.text}]
        config = RunConfig(model=_ForwardingModel(turn, self._provider), call_model_input_filter=_note_agent)
        hooks = _ToolHooks(turn, {tool.name for tool in found})
        asked = cast("list[TResponseInputItem]", items)
        result = Runner.run_streamed(agent, asked, context=turn.deps, hooks=hooks, run_config=config, **turn.options)
        streamed = False  # whether the last response was sent to the caller
        try:
            async with aclosing(cast("AsyncGenerator[Any, None]", result.stream_events())) as events:
                try:
                    async for event in events:
                        if event.type == "agent_updated_stream_event":
                            agent = event.new_agent
                        elif event.type == "run_item_stream_event" and event.name == "tool_output":
                            streamed = False
                        elif event.type == "raw_response_event" and event.data.type == "response.output_text.delta":
                            streamed = turn.streams and agent.output_type in (None, str) and not agent.output_guardrails
                            await turn.say(event.data.delta if streamed else "")
                except BaseException:
                    result.cancel()  # otherwise closing the events waits for the end of the run
                    raise
        finally:
            if result.run_loop_task is not None:
                await asyncio.gather(result.run_loop_task, return_exceptions=True)
        if result.interruptions:
            raise paused("a tool with needs_approval")
        output, items = whole_text_of(result.final_output), cast("list[Any]", result.to_input_list(mode="normalized"))
        if items[-1].get("role") != "assistant":  # servers refuse a question after a question or a tool result
            items.append({"role": "assistant", "content": output or NO_ANSWER.text})
        await turn.save([StoredMessage(item, _view(item)) for item in ITEMS.dump_python(items, mode="json")])
        if not streamed:
            await turn.say(output)


def _items(messages: list[Any], _state: object) -> list[dict[str, Any]]:
    items = ITEMS.validate_python(messages)
    if not all("type" in item or {"role", "content"} <= item.keys() for item in items):
        raise ValueError("an item has neither a type nor a role and a content")
    return items


def _tool(turn: HostedTurn, offer: ToolDefinition) -> FunctionTool:
    async def call(_: object, arguments: str) -> str:
        return await turn.call_tool(offer.name, arguments)

    return FunctionTool(offer.name, offer.description, dict(offer.schema), call, strict_json_schema=False)


def _view(item: dict[str, Any]) -> Said:
    if "output" in item:
        return Said("tool", str(item["output"]), call_id=item.get("call_id", ""))
    content: Any = item.get("content") or ""
    text = content if isinstance(content, str) else "".join(part.get("text", "") for part in content)
    calls = (Call(item.get("call_id", ""), item["name"], ""),) if "name" in item else ()
    return Said("user" if item.get("role") == "user" else "assistant", text, calls)


def _note_agent(data: CallModelData[Any]) -> ModelInputData:
    _calling.set(data.agent)
    return data.model_data


class _ForwardingModel(Model):
    """Charges each call to the budgets, and forwards it to the model of the calling agent."""

    def __init__(self, turn: HostedTurn, provider: MultiProvider) -> None:
        self._turn = turn
        self._provider = provider

    def get_retry_advice(self, request: Any) -> Any:
        return self._model().get_retry_advice(request)

    async def get_response(self, *args: Any, **kwargs: Any) -> ModelResponse:
        named = _named(args, kwargs)
        async with self._call(named) as call:
            response = await self._model().get_response(**_limited(named, call))
            _rename_repeated(response.output, named["input"])
            call.count(bytes_of(str(response.output)))
            call.used(response.usage.input_tokens, response.usage.output_tokens)
            call.check_length()
            return response

    async def stream_response(self, *args: Any, **kwargs: Any) -> AsyncIterator[TResponseStreamEvent]:
        named = _named(args, kwargs)
        async with self._call(named) as call:
            stream = self._model().stream_response(**_limited(named, call))
            async with aclosing(cast("AsyncGenerator[Any, None]", stream)) as events:
                async for event in events:
                    if isinstance(delta := getattr(event, "delta", None), str):
                        call.count(bytes_of(delta))
                    elif usage := getattr(getattr(event, "response", None), "usage", None):
                        call.used(usage.input_tokens, usage.output_tokens)
                        call.check_length()
                    items = getattr(getattr(event, "response", None), "output", None) or [getattr(event, "item", None)]
                    _rename_repeated(items, named["input"])
                    yield event

    def _model(self) -> Model:
        model = _calling.get().model
        return model if isinstance(model, Model) else self._provider.get_model(model)

    def _call(self, named: dict[str, Any]) -> ModelCall:
        fields = ("name", "description", "params_json_schema", "tool_name", "tool_description", "input_json_schema")
        tools = [[getattr(tool, field, "") for field in fields] for tool in (*named["tools"], *named["handoffs"])]
        output = named["output_schema"]
        schema = "" if output is None or output.is_plain_text() else output.json_schema()
        request = f"{named['system_instructions']}{named['input']}{tools}{schema}"
        return self._turn.model_call(
            request, named["model_settings"].max_tokens, str(getattr(self._model(), "model", ""))
        )


def _named(args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
    names = ("system_instructions", "input", "model_settings", "tools", "output_schema", "handoffs", "tracing")
    return dict(zip(names, args, strict=False)) | kwargs


def _rename_repeated(output: Iterable[Any], history: Any) -> None:
    """Give a tool call a new id if its server has used the id before, because the SDK drops calls with the same id."""
    for item in output:
        if getattr(item, "type", "") == "function_call" and not isinstance(history, str):
            used = {each.get("call_id") for each in history}
            while item.call_id in used:
                item.call_id = sha256(item.call_id.encode()).hexdigest()[:9]  # Mistral requires nine characters


def _limited(named: dict[str, Any], call: ModelCall) -> dict[str, Any]:
    given: ModelSettings = named["model_settings"]
    own = _calling.get().model_settings.resolve(given)  # restores the defaults that belong to the model's name
    usage = own.include_usage is not False
    settings = replace(own, tool_choice=given.tool_choice, max_tokens=call.longest or None, include_usage=usage)
    return named | {"model_settings": settings}


class _ToolHooks(RunHooks[Any]):
    """Records the calls of the agent's own tools."""

    def __init__(self, turn: HostedTurn, remote: set[str]) -> None:
        self._turn = turn
        self._remote = remote
        self._calls: dict[object, Any] = {}

    async def on_tool_start(self, context: Any, agent: Any, tool: Any) -> None:
        if tool.name not in self._remote:
            key, schema = getattr(context, "tool_call_id", tool.name), getattr(tool, "params_json_schema", None)
            self._calls[key] = self._turn.tool_call(tool.name, getattr(context, "tool_arguments", ""), schema)
            await asyncio.wrap_future(self._turn.begin(key, self._calls[key]))

    async def on_tool_end(self, context: Any, agent: Any, tool: Any, result: object) -> None:
        if call := self._calls.pop(key := getattr(context, "tool_call_id", tool.name), None):
            call.result = result
            self._turn.end(key)


ADAPTER = OpenAIAdapter
