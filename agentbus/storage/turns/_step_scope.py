"""Stores the running step of a durable turn in a context variable, which the step's tasks and threads inherit."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from ...agents._attempts import CallKey, current_call
from ...messaging._encoding._idempotency import Attempt
from ...messaging._requests._request_call import ON_EFFECT


class Effects:
    """Tracks whether a step, including its inner steps, has only read from entities and other turns.

    Without `strict_idempotency`, a handler may poll by repeating such a step until it stops raising an error. The
    repetition needs new request ids, because it would otherwise get the stored replies forever.

    Args:
        outer: The effects of the enclosing step.
        on_change: Called when a request has had an effect.
    """

    __slots__ = ("_actions", "_outer", "_reads", "on_change")

    def __init__(self, outer: Effects | None, on_change: Callable[[], None]) -> None:
        self.on_change = on_change
        self._outer = outer
        self._actions = 0
        self._reads = 0  # the actions that have turned out to have no effect

    @property
    def has_only_polled(self) -> bool:
        return 0 < self._actions == self._reads

    def count_action(self) -> None:
        """Count something that may have an effect, such as a message."""
        self._actions += 1
        if self._outer is not None:
            self._outer.count_action()

    def reported(self, had_effect: bool) -> None:
        """Handle the report of a request's receiver."""
        self._reads += not had_effect
        if self._outer is not None:
            self._outer.reported(had_effect)
        elif had_effect:
            self.on_change()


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
        read_key: The idempotency key, once the code has read it.
        key_receiver: The latest inner step that has received `read_key` as an argument.
        reported_error: The argument of `TurnContext.step_failed`.
    """

    path: str
    key_path: str
    attempt: Attempt
    call: CallKey | None
    effects: Effects
    task: asyncio.Task[object] | None = None
    earlier_paths: Sequence[str] = ()
    read_key: str = ""
    key_receiver: str | None = None
    reported_error: BaseException | None = None

    def current_attempt(self) -> Attempt:
        """Return the attempt of this step, or of the tool call that is running within it."""
        call = current_call()
        return self.attempt if call is None or call is self.call else call.ids

    def inner(self, path: str, key_path: str = "", earlier_paths: Sequence[str] = ()) -> StepScope:
        """Return a scope within this one, whose ordinals start from zero."""
        attempt = self.current_attempt().restarted()
        effects = Effects(self.effects, self.effects.on_change)
        return StepScope(path, key_path or path, attempt, current_call(), effects, earlier_paths=earlier_paths)

    @contextmanager
    def entered(self) -> Generator[None]:
        outer = _running.set(self)
        listener = ON_EFFECT.set(self.effects.reported)
        try:
            yield
        finally:
            ON_EFFECT.reset(listener)
            _running.reset(outer)


_running: ContextVar[StepScope | None] = ContextVar("agentbus_step", default=None)

current_scope = _running.get


def step_path() -> str:
    """Return the prefix that the running steps and scopes give to the name of a new step."""
    scope = current_scope()
    return "" if scope is None else scope.path
