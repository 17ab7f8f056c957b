# pyright: reportPrivateUsage=false
"""The adapter for the OpenAI Agents SDK."""

from __future__ import annotations

import asyncio
import json
import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing, suppress
from copy import copy
from dataclasses import replace
from functools import partial
from typing import Any, ClassVar, cast

from agents import (
    Agent,
    FunctionTool,
    Handoff,
    RunConfig,
    RunContextWrapper,
    RunHooks,
    Runner,
    RunResultStreaming,
    RunState,
    ToolApprovalItem,
)

from .._chat_types import Said, ToolDefinition
from .._history_repair import NO_ANSWER
from .._paragraphs import Paragraphs
from ..sessions._history_trimming import NO_RESULT, UNDECIDED
from ..tools._argument_defaults import with_defaults
from ..tools._result_formatting import whole_text_of
from ._openai_model import FORMAT, ITEMS, ForwardingModel
from ._openai_tools import HOSTED_RUN, RemoteInvoker
from ._pauses import decide, stored_pause
from ._turn import Adapter, HostedTurn

Item = dict[str, Any]

BLOCKED = Said("user", "(a question that did not pass the guardrails)")


class OpenAIAdapter(Adapter):
    """Runs an ``agents.Agent``."""

    framework: ClassVar[str] = "the OpenAI Agents SDK"
    _format = FORMAT

    def __init__(self, agent: Agent[Any], *, keep_handoffs: bool = False) -> None:
        self._agent = agent
        self._keep_handoffs = keep_handoffs
        self._config = RunConfig()

    async def run(self, turn: HostedTurn) -> None:
        given: Any = turn.options.get("run_config") or self._config
        config = given if isinstance(given, RunConfig) else RunConfig(**given)
        HOSTED_RUN.set(turn)
        await _Run(turn, self._agent, config, keep_handoffs=self._keep_handoffs).answer()


class _Run:
    """One turn, which consists of several runs of the SDK if it pauses."""

    def __init__(self, turn: HostedTurn, hosted: Agent[Any], config: RunConfig, *, keep_handoffs: bool) -> None:
        self._turn = turn
        self._items, self._state = turn.history(_parsed)
        own = {tool.name for tool in hosted.tools}
        found = [_tool(turn, each) for each in turn.tools if each.name not in own]
        self._hosted = self._first = _with_tools(hosted, found) if found else hosted
        self._keep_handoffs = keep_handoffs
        if keep_handoffs and self._state:
            self._first = next((each for each in _team(self._hosted) if each.name == self._state), self._hosted)
        missing = [each for each in hosted.input_guardrails if each not in self._first.input_guardrails]
        config = replace(config, input_guardrails=[*missing, *(config.input_guardrails or ())])
        self._hooks = _Hooks(turn, found, self._store_unfinished)
        self._model = ForwardingModel(turn, config, lambda: self._hooks.in_model)
        self._config = self._model.configured()
        self._result: RunResultStreaming | None = None
        self._guardrails = 0  # the number of input guardrails that the current run has to pass
        self._streamed = False  # whether the last response was sent to the caller

    async def answer(self) -> None:
        turn, given = self._turn, None
        if pause := await stored_pause(turn):
            data = {"original_input": self._items[: -pause["after"]], **pause["state"]}
            state = await RunState.from_json(self._hosted, data, context_override=self._context())
            given = await self._approved(state, pause, turn._history.store_progress)
        else:
            given = [*self._items, FORMAT.plain(Said("user", turn.text, images=tuple(turn.images)))]
            self._guardrails = len(self._first.input_guardrails) + len(self._config.input_guardrails or ())
        while (result := await self._stream(given)).interruptions:
            given = await self._pause(result)
        output, items = whole_text_of(result.final_output), _items_of(result)
        if items[-1].get("role") == "assistant" and not FORMAT.view(items[-1]).text.strip():
            items.pop()  # servers refuse an empty answer
        if items[-1].get("role") != "assistant":  # and a question after a question or a tool result
            items.append(FORMAT.plain(Said("assistant", output or NO_ANSWER.text)))
        await turn.save(FORMAT.stored(items), self._active())
        await turn._finish(output, was_streamed=self._streamed)

    def _context(self) -> Any:
        return self._turn.options.get("context", self._turn.deps)

    def _active(self) -> str | None:
        return self._result.current_agent.name if self._keep_handoffs and self._result else None

    async def _stream(self, given: Any) -> RunResultStreaming:
        options: dict[str, Any] = {**self._turn.options, "hooks": self._hooks, "run_config": self._config}
        options["context"] = None if isinstance(given, RunState) else self._context()
        result = self._result = Runner.run_streamed(self._first, cast("Any", given), **options)
        try:
            try:
                async with aclosing(cast("AsyncGenerator[Any]", result.stream_events())) as events:
                    try:
                        await self._forward(result, events)
                    except BaseException:
                        result.cancel()  # otherwise closing the events waits for the end of the run
                        raise
            finally:
                if result.run_loop_task is not None:
                    await asyncio.gather(result.run_loop_task, return_exceptions=True)
        except BaseException as error:
            await self._turn._after_failure(error, self._store_unfinished)
            raise
        self._guardrails = 0
        return result

    async def _forward(self, result: RunResultStreaming, events: AsyncGenerator[Any]) -> None:
        """Send the text of the run, but only after the input guardrails have passed."""
        agent, held, paragraphs = result.current_agent, "", Paragraphs()
        async for event in events:
            if event.type == "agent_updated_stream_event":
                agent = event.new_agent
            elif event.type == "run_item_stream_event" and event.name == "tool_output":
                self._streamed = False
            elif event.type == "raw_response_event" and event.data.type == "response.completed":
                paragraphs.start()
            elif event.type == "raw_response_event" and event.data.type == "response.output_text.delta":
                is_checked = agent.output_guardrails or self._config.output_guardrails
                self._streamed = self._turn.streams and agent.output_type in (None, str) and not is_checked
                held += paragraphs.add(event.data.delta) if self._streamed else ""
            if held and self._has_passed():
                await self._turn.say(held)
                held = ""
        if self._has_passed():
            await self._turn.say(held)
        else:
            self._streamed = False
        self._turn._paragraphs.start()  # A resumed run or an output that was not streamed may follow.

    def _has_passed(self) -> bool:
        results = self._result.input_guardrail_results if self._result else []
        return len(results) >= self._guardrails and not any(each.output.tripwire_triggered for each in results)

    async def _pause(self, result: RunResultStreaming) -> RunState[Any]:
        """Store a paused run. The stored history is closed, so that it stays valid if the run is abandoned."""
        state, items = result.to_state(), _closed(_items_of(result), {}, UNDECIDED, "")
        if not self._turn._approval:
            await self._store_unfinished()
        data = state.to_json(context_serializer=lambda _: {})
        if data["context"].get("context"):  # the context may hold secrets, and `deps` makes it again
            data["context"]["context"] = {}
        original = data["original_input"]
        after = len(items) - len(original)
        if after > 0 and list(map(FORMAT.view, items[:-after])) == list(map(FORMAT.view, original)):
            del data["original_input"]  # the session has it already
        store = partial(self._turn._history.store, FORMAT.stored(items), self._state)
        return await self._approved(state, {"state": json.loads(whole_text_of(data)), "after": max(after, 1)}, store)

    async def _approved(self, state: RunState[Any], pause: Item, store: Callable[[], Awaitable[None]]) -> RunState[Any]:
        waiting = state.get_interruptions()
        calls = [(each.name or "tool", _arguments(each)) for each in waiting]
        shown = [with_defaults(_arguments(each), await self._schema(each)) for each in waiting]
        for item, reason in zip(waiting, await decide(self._turn, calls, shown, pause, store), strict=True):
            if reason:
                state.reject(item, rejection_message=reason)
            else:
                state.approve(item)
        return state

    async def _schema(self, item: ToolApprovalItem) -> Item:
        """Return the schema of a waiting call. The SDK has none for a tool that the model's provider runs."""
        tools = await item.agent.get_all_tools(RunContextWrapper(self._context()))
        found = [each for each in tools if isinstance(each, FunctionTool) and each.name == item.name]
        return found[0].params_json_schema if found else {}

    async def _store_unfinished(self) -> None:
        """Store the run so far if it has called a tool, or if the user may want the rest of an answer."""
        hooks, has_passed = self._hooks, self._has_passed()
        text = self._model.cut_text if has_passed and self._streamed else ""
        if self._result is None or not (hooks.results or text):
            return
        items = _items_of(self._result)
        known = {each.get("call_id") for each in items}
        if any(each.get("call_id") in hooks.results.keys() - known for each in hooks.response):
            items += hooks.response
        if not has_passed:
            question = max(position for position, each in enumerate(items) if each.get("role") == "user")
            items[question:] = [FORMAT.plain(BLOCKED), *(each for each in items[question:] if "call_id" in each)]
        stored = FORMAT.stored(_closed(items, hooks.results, NO_RESULT, text))
        await self._turn._history.store(stored, self._active() if has_passed else self._state)


def _parsed(messages: list[Any], state: Any) -> tuple[list[Item], Any]:
    items = ITEMS.validate_python(messages)
    if not all("type" in item or {"role", "content"} <= item.keys() for item in items):
        raise ValueError("an item has neither a type nor a role and a content")
    return items, state


def _items_of(result: RunResultStreaming) -> list[Item]:
    return cast("list[Item]", result.to_input_list(mode="normalized"))


def _closed(items: Sequence[Item], results: dict[str, str], missing: str, answer: str) -> list[Item]:
    """End an unfinished run with a result for each open call, and with `answer`, so that a question may follow."""
    found = list(items)
    while found and found[-1].get("role") != "user" and "call_id" not in found[-1]:
        found.pop()  # an output guardrail may not have seen this text
    answered = {each.get("call_id") for each in found if "output" in each}
    found = [each for each in found if each.get("call_id") in (None, *answered) or each.get("type") == "function_call"]
    for key in dict.fromkeys(each["call_id"] for each in found if each.get("call_id") not in (None, *answered)):
        found.append({"type": "function_call_output", "call_id": key, "output": results.get(key) or missing})
    return [*found, FORMAT.plain(Said("assistant", answer or NO_ANSWER.text))]


def _arguments(item: Any) -> Item:
    """Return what the approver signs. A built-in tool, such as the shell, has no arguments in JSON."""
    with suppress(ValueError, TypeError):
        if isinstance(arguments := json.loads(item.arguments), dict):
            return cast("Item", arguments)
    return {"call": item.arguments or item.raw_item}


def _tool(turn: HostedTurn, offer: ToolDefinition) -> FunctionTool:
    call = RemoteInvoker(turn, offer.name)
    return FunctionTool(offer.name, offer.description, dict(offer.schema), call, strict_json_schema=False)


def _target(handoff: Any) -> Any:
    return (handoff._agent_ref and handoff._agent_ref()) if isinstance(handoff, Handoff) else handoff


def _team(first: Agent[Any]) -> Iterator[Agent[Any]]:
    """Yield an agent, and each agent that handoffs can reach from it."""
    team = [first]
    for agent in team:
        yield agent
        for target in filter(None, map(_target, agent.handoffs)):
            team += [] if any(target is each for each in team) else [target]


def _with_tools(hosted: Agent[Any], tools: Sequence[FunctionTool]) -> Agent[Any]:
    """Return a copy of the agent with more tools. Its team is copied too, so that a handoff back reaches the copy."""
    team = list(_team(hosted))
    copies = {id(each): each.clone() for each in team}
    copies[id(hosted)].tools = [*hosted.tools, *tools]

    def redirected(handoff: Any) -> Any:
        if isinstance(handoff, Agent):
            return copies[id(cast("Any", handoff))]

        async def invoke(context: Any, arguments: Any) -> Any:
            agent = await handoff.on_invoke_handoff(context, arguments)
            return copies.get(id(agent), agent)

        changed = copy(handoff)
        changed.on_invoke_handoff = invoke
        if target := copies.get(id(_target(handoff))):
            changed._agent_ref = weakref.ref(target)
        return changed

    for each in team:
        copies[id(each)].handoffs = [redirected(handoff) for handoff in each.handoffs]
    return copies[id(hosted)]


class _Hooks(RunHooks[Any]):
    """Records the calls of tools, and passes each event on to the user's hooks.

    Attributes:
        in_model: Whether the run waits for its model.
        response: The items of the model's latest answer.
        results: The result of each call that has started, or an empty string until it has ended.
    """

    def __init__(self, turn: HostedTurn, remote: Sequence[object], store: Callable[[], Awaitable[None]]) -> None:
        self.in_model = False
        self.response: list[Item] = []
        self.results: dict[str, str] = {}
        self._turn = turn
        self._own: Any = turn.options.get("hooks") or RunHooks[Any]()
        self._remote = remote
        self._store = store
        self._calls: dict[object, Any] = {}
        for name in set(dir(self)) - vars(_Hooks).keys():
            if name.startswith("on_"):
                setattr(self, name, getattr(self._own, name))

    async def on_llm_start(self, context: Any, agent: Any, system_prompt: Any, input_items: Any) -> None:
        await self._store()  # a killed process must not forget the tools either
        await self._own.on_llm_start(context, agent, system_prompt, input_items)
        self.in_model = True

    async def on_llm_end(self, context: Any, agent: Any, response: Any) -> None:
        self.in_model, self.response = False, response.to_input_items()
        await self._own.on_llm_end(context, agent, response)

    async def on_tool_start(self, context: Any, agent: Any, tool: Any) -> None:
        await self._own.on_tool_start(context, agent, tool)
        key, schema = getattr(context, "tool_call_id", tool.name), getattr(tool, "params_json_schema", None)
        self.results[key] = ""
        if not any(getattr(each, "name", "") == tool.name for each in self._remote):
            self._calls[key] = self._turn.tool_call(tool.name, getattr(context, "tool_arguments", ""), schema)
            await asyncio.wrap_future(self._turn.begin(key, self._calls[key]))

    async def on_tool_end(self, context: Any, agent: Any, tool: Any, result: object) -> None:
        self.results[key := getattr(context, "tool_call_id", tool.name)] = str(result)
        if call := self._calls.pop(key, None):
            call.result = result
            self._turn.end(key)
        await self._own.on_tool_end(context, agent, tool, result)


ADAPTER = OpenAIAdapter
