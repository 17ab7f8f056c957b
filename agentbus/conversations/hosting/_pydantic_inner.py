# pyright: reportPrivateUsage=false
"""Charges and records a Pydantic AI agent that runs inside a hosted tool or node.

Such an agent starts again whenever its tool is repeated, so its model answers and tool results are replayed as well.

Pydantic AI has no hook that reaches an agent which a tool runs. The public method `Agent.iter`, through which every run
starts, is therefore wrapped to add a capability. The wrapper does nothing outside of a hosted turn.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial, wraps
from typing import Any

from pydantic_ai import Agent, RunContext
from pydantic_ai import messages as native
from pydantic_ai.models import Model, ModelRequestContext
from pydantic_ai.toolsets import AbstractToolset, ToolsetTool, WrapperToolset

from ._inner_steps import inner_step
from ._pydantic_model import ChargedModel, ModelRequester, TurnCapability
from ._pydantic_steps import recorded_answer, recorded_result, retryable_call
from ._spawned_code import is_spawned
from ._turn import CURRENT, HostedTurn
from ._work_scopes import WorkScope, next_scope


@dataclass
class _InnerCapability(TurnCapability):
    scope: WorkScope

    async def prepare_model_request(
        self, ctx: RunContext[Any], request_context: ModelRequestContext
    ) -> ModelRequestContext:
        return replace(request_context, model=_InnerModel(request_context.model, self.turn, self.scope))

    def get_wrapper_toolset(self, toolset: AbstractToolset[Any]) -> AbstractToolset[Any]:
        return _InnerTools(toolset, self.turn, self.scope)


class _InnerModel(ChargedModel):
    def __init__(self, wrapped: Model, turn: HostedTurn, scope: WorkScope) -> None:
        super().__init__(wrapped, turn)
        self._scope = scope

    async def _recorded(self, ask: ModelRequester) -> native.ModelResponse:
        def step(work: Any) -> Any:
            return inner_step(self._turn, self._scope.next_child("ask the model"), work)

        return await recorded_answer(self._turn, step, ask)


@dataclass
class _InnerTools(WrapperToolset[Any]):
    turn: HostedTurn
    scope: WorkScope

    async def call_tool(
        self, name: str, tool_args: dict[str, Any], ctx: RunContext[Any], tool: ToolsetTool[Any]
    ) -> Any:
        scope = self.scope.next_child(name, ctx.tool_call_id if self.turn.durable else tool_args)
        run = partial(self.wrapped.call_tool, name, tool_args, ctx, tool)
        call = partial(retryable_call, self.turn, name, tool_args, ctx.tool_call_id, run)
        return await recorded_result(self.turn, partial(inner_step, self.turn, scope), call)


def record_inner_runs() -> None:
    """Wrap `Agent.iter`."""
    kind: Any = Agent
    start = kind.iter

    @wraps(start)
    def recorded(agent: Any, user_prompt: Any = None, **options: Any) -> Any:
        turn, capabilities = CURRENT.get(), list[Any](options.get("capabilities") or ())
        if turn and turn._charges_inner_runs and not any(isinstance(each, TurnCapability) for each in capabilities):
            # Concurrent runs may start in another order. The prompt of any other run may contain the time.
            scope = next_scope("run an agent", user_prompt if is_spawned() else None)
            options["capabilities"] = [*capabilities, _InnerCapability(turn, scope)]
        return start(agent, user_prompt, **options)

    kind.iter = recorded
