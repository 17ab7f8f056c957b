"""Stores the running step of a durable turn in a context variable, which the step's tasks and threads inherit."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Sequence
from contextlib import AbstractContextManager
from contextvars import ContextVar
from dataclasses import dataclass, field

from .._support._variable_block import VariableBlock
from ..agents._attempts import CallKey, current_call
from ..messaging._encoding._idempotency import Attempt
from ._machine import StepId


@dataclass(slots=True, eq=False)
class StepScope:
    """One attempt at a step, or the handler itself.

    Attributes:
        path: The prefix of the names of inner steps. They need it because a replay may skip the outer step.
        key_path: The path from which keys and ids are derived. A retry has the path of its first attempt.
        attempt: Numbers the messages, unless a tool call has started within the step.
        call: The tool call within which the step has started.
        task: The task that has started the step. Other tasks may reach inner steps in any order.
        earlier_paths: The paths of the earlier attempts, if this is a retry.
        is_within_step: Whether the scope or an enclosing one belongs to a step of the application.
        outer_error: The exception that was being handled when the scope started.
        read_key: The idempotency key, once the code has read it.
        reported_error: The argument of `TurnContext.step_failed`.
        last_failure: The latest inner step that has raised its error.
        replayed_until: The `ReplayState.ended_at` of the latest inner step that this run has completed or started.
        is_moving_on: Whether `task` is about to start an inner step.
    """

    path: str
    key_path: str
    attempt: Attempt
    call: CallKey | None
    task: asyncio.Task[object] | None = None
    earlier_paths: Sequence[str] = ()
    is_within_step: bool = False
    outer_error: BaseException | None = field(default_factory=sys.exception)
    read_key: str = ""
    reported_error: BaseException | None = None
    last_failure: StepId | None = None
    replayed_until: float = -1
    is_moving_on: bool = False

    def current_attempt(self) -> Attempt:
        """Return the attempt of this step, or of the tool call that is running within it."""
        call = current_call()
        return self.attempt if call is None or call is self.call else call.ids

    def inner(self, path: str, key_path: str = "", earlier_paths: Sequence[str] = (), id_salt: str = "") -> StepScope:
        """Return a scope within this one, whose ordinals start from zero."""
        attempt = self.current_attempt().restarted(id_salt)
        return StepScope(path, key_path or path, attempt, current_call(), None, earlier_paths, self.is_within_step)

    def entered(self) -> AbstractContextManager[None]:
        return VariableBlock(_running, self)


_running: ContextVar[StepScope | None] = ContextVar("agentbus_step", default=None)

current_scope = _running.get


def step_path() -> str:
    """Return the prefix that the running steps and scopes give to the name of a new step."""
    scope = current_scope()
    return "" if scope is None else scope.path
