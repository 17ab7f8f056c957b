# pyright: reportPrivateUsage=false
"""The adapter for Pydantic AI. A capability wraps the model and the tools of each run.

The adapter uses the public capability hooks instead of ``BaseDurabilityCapability``. That class refuses models that are
not registered in advance, and names and encodes its operations differently from the stored journals.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, ClassVar, get_args

from pydantic_ai import (
    ApprovalRequired,
    DeferredToolRequests,
    DeferredToolResults,
    FunctionToolset,
    RunContext,
    Tool,
    ToolDenied,
    capture_run_messages,
)
from pydantic_ai import messages as native
from pydantic_ai.agent import AbstractAgent
from pydantic_ai.capabilities import ReinjectSystemPrompt
from pydantic_ai.models import ModelRequestContext
from pydantic_ai.toolsets import AbstractToolset, ToolsetTool, WrapperToolset

from ..._lowlevel import call_scope
from ..._lowlevel.storage import TurnContext, awaiting_turns, is_parking, working
from ...errors import AgentBusError, BudgetExceeded, ConfigurationError, Refused
from .._chat_types import Said, ToolDefinition
from ..sessions._history_trimming import NO_RESULT, UNDECIDED
from ..tools._argument_defaults import Schema, with_defaults
from ..tools._result_formatting import whole_text_of
from ._pauses import decide, stored_pause
from ._pydantic_inner import record_inner_runs
from ._pydantic_messages import FORMAT, MESSAGES, Messages, closed, prompt_of, without_system_prompt
from ._pydantic_model import AnsweringModel, TurnCapability
from ._pydantic_steps import recorded_result, retryable_call
from ._turn import Adapter, HostedTurn
from ._work_scopes import SCOPE, next_scope

FAILED_TURN = "agentbus_failed_turn"
"""The key of a failed or unfinished durable turn's first event in the metadata of its question."""


class PydanticAdapter(Adapter):
    """Runs a ``pydantic_ai.Agent``."""

    framework: ClassVar[str] = "Pydantic AI"
    durable: ClassVar[bool] = True
    _format = FORMAT

    def __init__(self, agent: AbstractAgent[Any, Any]) -> None:
        self._agent = agent

    async def run(self, turn: HostedTurn) -> None:
        is_text = _is_text(turn.options.get("output_type", self._agent.output_type))
        bus = _BusCapability(turn, streams=turn.streams and is_text, calls=_RoundOfCalls(turn))
        messages = turn.history(lambda messages, _: MESSAGES.validate_json(whole_text_of(messages)))
        messages = _without_failed_turn(messages, turn._first_event)
        messages = without_system_prompt(messages) if turn._history.pinned else messages
        options: dict[str, Any] = {"infer_name": False, "deps": turn.deps, **turn.options}
        # The system prompt is dropped with the first turn.
        options["capabilities"] = [*(options.get("capabilities") or ()), ReinjectSystemPrompt(), bus]
        prompt, pause = prompt_of(Said("user", turn.text, images=tuple(turn.images))), await stored_pause(turn)
        messages = messages[: -pause["closing"]] if pause else messages
        while True:
            if pause:
                prompt = None
                try:
                    await bus.calls.record_pause([call[0] for call in pause["calls"]])
                    options["deferred_tool_results"] = await _approved(turn, messages, pause)
                    bus.calls.approved = _approved_arguments(pause)
                except BaseException as error:
                    if turn.durable:  # Any other turn has stored its messages with the pause.
                        await bus.store_interrupted(error, messages, UNDECIDED)
                    raise
            with capture_run_messages() as captured:
                try:
                    result = await self._agent.run(prompt, message_history=messages, **options)
                    pause = _pause_of(result.output, bus.schemas)
                except BaseException as error:
                    await bus.store_interrupted(error, captured, NO_RESULT)
                    raise
            messages, options["usage"] = result.all_messages(), result.usage
            if pause is None:
                break
            if not turn._approval:
                await turn._after_failure(Refused(), partial(bus.store_unfinished, messages))
        output = whole_text_of(result.output)
        if not isinstance(messages[-1], native.ModelResponse):  # servers refuse a question after a tool result
            messages = closed(messages, NO_RESULT, output)
        await turn.save(FORMAT.stored(messages))
        sent = (result.response.text or "") if bus.streams else ""
        was_streamed = "".join(sent.split()).endswith("".join(output.split()))  # a validator may have changed the text
        await turn._finish(output, was_streamed=was_streamed, separator="\n\n" if sent else "")


def _questions(messages: Messages) -> list[int]:
    return [at for at, each in enumerate(messages) if FORMAT.view(each).role == "user"]


def _marked_as_failed(messages: Messages, event: str) -> Messages:
    marked = list(messages)
    for at in _questions(messages)[-1:]:
        marked[at] = replace(marked[at], metadata={**(marked[at].metadata or {}), FAILED_TURN: event})
    return marked


def _without_failed_turn(messages: Messages, event: str) -> Messages:
    """Remove the messages that a resumed turn rebuilds from its journal. Other turns may have followed them."""
    for start, message in enumerate(messages):
        if (message.metadata or {}).get(FAILED_TURN) == event:
            end = next((at for at in _questions(messages) if at > start), len(messages))
            return [*messages[:start], *messages[end:]]
    return messages


def _is_text(kind: Any) -> bool:
    kinds: list[Any] = [*kind] if type(kind) in (list, tuple) else [kind]
    kinds = [*get_args(kind)] if DeferredToolRequests in get_args(kind) else kinds
    return [each for each in kinds if each is not DeferredToolRequests] == [str]


def _pause_of(output: object, schemas: dict[str, Schema]) -> dict[str, Any] | None:
    if not isinstance(output, DeferredToolRequests):
        return None
    if output.calls:
        raise ConfigurationError(
            f"the agent has paused, because {output.calls[0].tool_name!r} needs a result from outside, which a hosted "
            "agent cannot receive. Let the tool wait for its result"
        )
    return {
        "calls": [[call.tool_call_id, call.tool_name, call.args_as_dict()] for call in output.approvals],
        "shown": [with_defaults(call.args_as_dict(), schemas.get(call.tool_name, {})) for call in output.approvals],
    }


def _shown(pause: dict[str, Any]) -> list[Any]:
    """Return the arguments that the approvers see. A pause of format 7 has only the model's arguments."""
    return pause.get("shown") or [arguments for _, _, arguments in pause["calls"]]


def _approved_arguments(pause: dict[str, Any]) -> dict[str, tuple[Any, Any]]:
    return {call[0]: (call[2], shown) for call, shown in zip(pause["calls"], _shown(pause), strict=True)}


async def _approved(turn: HostedTurn, messages: Messages, pause: dict[str, Any]) -> DeferredToolResults:
    """Wait for the approvers. The stored history is closed, so that it stays valid if the run is abandoned."""
    stored = closed(messages, UNDECIDED, "")
    store = None if turn.durable else partial(turn._history.store, FORMAT.stored(stored))
    calls = pause["calls"]
    data = pause | {"closing": len(stored) - len(messages)}
    reasons = await decide(turn, [(name, arguments) for _, name, arguments in calls], _shown(pause), data, store)
    pairs = zip(calls, reasons, strict=True)
    return DeferredToolResults(approvals={call[0]: ToolDenied(reason) if reason else True for call, reason in pairs})


def _tool(turn: HostedTurn, offer: ToolDefinition) -> Tool[Any]:
    async def call(ctx: RunContext[Any], /, **arguments: Any) -> str:
        return await turn._call(turn._box, offer.name, arguments, ctx.tool_call_id or "")

    return Tool[Any].from_schema(call, offer.name, offer.description, dict(offer.schema), takes_ctx=True)


@dataclass
class _RoundOfCalls:
    """The tool calls of the model's latest answer, by their ids.

    A replay applies the approval rules of the running release. The journal therefore records which calls have paused
    the run, so that they pause it again without their rule. A call that has started records that in its own step.
    """

    turn: HostedTurn
    number: int = 0  # A model may use the same ids in each answer.
    started: set[str] = field(default_factory=set[str])
    results: dict[str, Any] = field(default_factory=dict[str, Any])
    approved: dict[str, tuple[Any, Any]] = field(default_factory=dict[str, tuple[Any, Any]])  # as written, and as shown

    def has_other_defaults(self, call_id: str, schema: Schema) -> bool:
        """Return whether a release has changed a default since the approvers saw the call."""
        if call_id not in self.approved:
            return False
        written, shown = self.approved[call_id]
        return with_defaults(written, schema) != shown

    async def record_pause(self, call_ids: list[str]) -> None:
        for call_id in call_ids:
            if isinstance(self.turn.ctx, TurnContext) and call_id not in self.started:
                await self.turn.ctx.mark(self._mark(call_id))

    def has_paused(self, call_id: str) -> bool:
        return isinstance(self.turn.ctx, TurnContext) and self.turn.ctx.is_marked(self._mark(call_id))

    def _mark(self, call_id: str) -> str:
        return f"paused {SCOPE.get().key} {self.number} {call_id}"


@dataclass
class _BusCapability(TurnCapability):
    streams: bool
    calls: _RoundOfCalls
    has_called_tools: bool = False
    schemas: dict[str, Schema] = field(default_factory=dict[str, Schema])  # of the tools of the latest round
    storing: asyncio.Lock = field(default_factory=asyncio.Lock)
    models: list[AnsweringModel] = field(default_factory=list[AnsweringModel])

    async def prepare_model_request(
        self, ctx: RunContext[Any], request_context: ModelRequestContext
    ) -> ModelRequestContext:
        if not self.turn.durable:  # a killed process must not forget the tools either
            await self.store_unfinished(ctx.messages)
        self.calls = _RoundOfCalls(self.turn, self.calls.number + 1)
        self.models[:] = [AnsweringModel(request_context.model, self.turn, self.streams)]
        return replace(request_context, model=self.models[0])

    def get_wrapper_toolset(self, toolset: AbstractToolset[Any]) -> AbstractToolset[Any]:
        found = FunctionToolset[Any]([_tool(self.turn, each) for each in self.turn.tools])
        return _RecordedTools(toolset, self.turn, found, self)

    async def store_interrupted(self, error: BaseException, messages: Messages, missing: str) -> None:
        """Store a run that has ended early, or whose turn is being parked."""
        if is_parking(self.turn.ctx):
            await self.store_early(messages, missing)
        else:
            await self.turn._after_failure(error, partial(self.store_unfinished, messages, missing))

    async def store_early(self, messages: Messages, missing: str = NO_RESULT) -> None:
        """Store a durable run that will continue, because it may be cancelled while no process runs it."""
        with suppress(AgentBusError):  # The turn's last write reports a lasting failure.
            await self.store_unfinished(messages, missing, final=False)

    async def store_unfinished(self, messages: Messages, missing: str = NO_RESULT, *, final: bool = True) -> None:
        """Store the run so far if it has called a tool, or if the user may want the rest of an answer."""
        text = self.models[0].cut_text if self.models else ""
        if messages and (self.has_called_tools or text):
            if self.turn.durable:
                messages = _marked_as_failed(messages, self.turn._first_event)
            async with self.storing:
                messages = closed(messages, missing, text, self.calls.results)
                await self.turn._history.store(FORMAT.stored(messages), final=final)


@dataclass
class _RecordedTools(WrapperToolset[Any]):
    """Makes each tool call a step, and records the calls of the agent's own tools.

    The tools of other agents are added here, so that an own tool can hide one that has the same name.
    """

    turn: HostedTurn
    found: FunctionToolset[Any]
    capability: _BusCapability

    async def get_tools(self, ctx: RunContext[Any]) -> dict[str, ToolsetTool[Any]]:
        tools = await self.found.get_tools(ctx) | await self.wrapped.get_tools(ctx)
        self.capability.schemas.update({name: each.tool_def.parameters_json_schema for name, each in tools.items()})
        return tools

    async def call_tool(
        self, name: str, tool_args: dict[str, Any], ctx: RunContext[Any], tool: ToolsetTool[Any]
    ) -> Any:
        turn = self.turn
        calls = self.capability.calls
        call_id = ctx.tool_call_id or ""
        if calls.has_paused(call_id) and not ctx.tool_call_approved:
            raise ApprovalRequired
        if calls.has_other_defaults(call_id, tool.tool_def.parameters_json_schema):
            raise ApprovalRequired
        calls.started.add(call_id)
        self.capability.has_called_tools = True
        is_replayed = True

        async def call() -> Any:
            nonlocal is_replayed
            is_replayed = False
            # In a durable turn, the step identifies the call, and the tool's own steps must keep their names.
            in_step = partial(call_scope, turn.ctx, "", "", repeatable=True)
            with in_step() if turn.durable else next_scope(name, tool_args).entered(), awaiting_turns(turn.ctx):
                return await self._recorded(name, tool_args, ctx, tool)

        with working(turn.ctx):
            result = await recorded_result(turn, partial(turn.step, f"call {name} {ctx.tool_call_id}"), call)
            if turn.durable:
                calls.results[call_id] = result.return_value if type(result) is native.ToolReturn else result
                if not is_replayed:  # Otherwise, the session may already have later messages.
                    await self.capability.store_early(ctx.messages)
        return result

    async def _recorded(
        self, name: str, arguments: dict[str, Any], ctx: RunContext[Any], tool: ToolsetTool[Any]
    ) -> Any:
        if tool.toolset is self.found:
            return await self.found.call_tool(name, arguments, ctx, tool)
        try:
            async with self.turn.tool_call(name, str(arguments), tool.tool_def.parameters_json_schema) as call:
                run = partial(self.wrapped.call_tool, name, arguments, ctx, tool)
                call.result = await retryable_call(
                    self.turn, name, arguments, ctx.tool_call_id, run, is_step=self.turn.durable
                )
        except BudgetExceeded:
            raise
        except Refused as error:
            return str(error)
        return call.result


record_inner_runs()
ADAPTER = PydanticAdapter
