"""Records what a handler does with the errors of its steps. Does no I/O.

agentbus cannot see what a step does, so any step after an error may be a compensation. Two decisions depend on that:

* `StepFailure.is_followed` makes a reopened turn keep the error. A step of any task sets it.
* `Match.may_be_undone` forbids a retry with the same key. Only a step of code that can know of the error sets it, so
  that the branches of a fan-out can retry their steps. A context variable marks the task that has received the error,
  and the tasks that this task starts later. Once that task has ended, any other task may have received the error.

Behind a semaphore, a branch starts its call just after another branch has failed. That call counts for neither decision
if its task is older than the error, and if the task and the step have the same functions as those of the failed call.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass, replace
from weakref import WeakSet

from .._support._failure_classification import plain_error
from ..errors import AgentBusError
from ..messaging._encoding._serialization import to_failure
from ..storage.turns._model import reasons_of
from ._machine import REPLAYED, StepFailure, StepId
from ._replay_state import ReplayState
from ._step_matching import Match

Task = asyncio.Task[object]

_received: ContextVar[frozenset[StepId]] = ContextVar("agentbus_step_errors", default=frozenset())


@dataclass(slots=True, eq=False)
class _Failed:
    """A failure that has reached `task`. `siblings` are the tasks that may still make the same call for other items."""

    step: StepId
    match: Match | None
    task: Task | None
    siblings: WeakSet[Task] | None = None


class StepErrors:
    """Tracks the failed steps of one run of a handler. `record` adds an entry to the journal and to `replay`."""

    def __init__(self, replay: ReplayState, record: Callable[[StepFailure], None]) -> None:
        self._replay = replay
        self._record = record
        self._delivered: list[tuple[StepId, BaseException, bool, Task | None]] = []  # see `delivered`
        self._watched: list[_Failed] = []  # the failures for which a further call can change a decision

    def delivered(
        self, step: StepId, error: BaseException | None, match: Match | None = None, *, is_raised: bool = True
    ) -> None:
        """Record that the current task receives a failure. A cancelled step has no error.

        Args:
            is_raised: False if the step's value describes the error, and the step's caller rebuilds the exception.
        """
        if step not in self._replay.failures:  # An earlier agentbus has stored the error without details.
            self._record(StepFailure(step))
        task = asyncio.current_task()
        failed = _Failed(step, match, task)
        if match is not None:
            _received.set(_received.get() | {step})
            match.may_be_undone = self._has_inner_compensation(step)
            if not match.call.is_direct and task is not None:
                failed.siblings = self._siblings(match)
                failed.siblings.discard(task)
        self._watched.append(failed)
        if error is not None:
            self._delivered.append((step, error, is_raised, task))

    def _siblings(self, match: Match) -> WeakSet[Task]:
        """The failed branches of a fan-out share one set, because listing all tasks is slow."""
        shared = next((each.siblings for each in self._watched if _is_sibling(each, match)), None)
        return WeakSet(asyncio.all_tasks()) if shared is None else shared

    def _has_inner_compensation(self, step: StepId) -> bool:
        inner = [each for each in self._replay.failures.values() if each.step.name.startswith(step.path)]
        for failure in (each for each in inner if each.is_followed and each.is_unknown):
            calls = self._replay.calls.get(failure.step.name, {}).values()
            if not any(call.retries == failure.step.number for call in calls):
                return True
        cause = self._replay.failures[step].cause
        return any(each.step == cause and each.is_followed for each in inner)

    def step_called(self, path: str, match: Match | None = None) -> None:
        """Register the call of a step within `path`, which may be a fallback or a compensation.

        The inner steps of a concurrent step do not count, because that step was called before the error.
        """
        paths = ("",) if path.startswith(REPLAYED) else (path, REPLAYED)
        for failed in tuple(self._watched):
            if not failed.step.name.startswith(paths) or (match is not None and _is_sibling(failed, match)):
                continue
            self._follow(failed.step)
            if failed.match is not None and match is not None and _may_undo(match, failed):
                failed.match.may_be_undone = True
            failure = self._replay.failures.get(failed.step)
            if failed.match is None or failed.match.may_be_undone or not (failure and failure.is_unknown):
                self._watched.remove(failed)

    def sleep_called(self, path: str) -> None:
        """Register a sleep within `path`. It undoes nothing, but shows that the code has outlived a cancellation."""
        for failed in self._watched:
            if failed.step.name.startswith(path) and self._replay.is_cancelled(failed.step):
                self._follow(failed.step)

    def _follow(self, step: StepId) -> None:
        failure = self._replay.failures.get(step)
        if failure is not None and not failure.is_followed:
            self._record(replace(failure, is_followed=True))

    def forget(self, path: str) -> None:
        """Stop watching the failures within a step or a scope that starts again."""
        self._watched = [failed for failed in self._watched if not failed.step.name.startswith(path)]

    def step_of(self, error: BaseException | None) -> StepId | None:
        """Return the step that has raised this exception object, either in its stored or in its original class.

        A new exception that only wraps a step's error does not count, because it is the handler's own decision.
        """
        if error is None:
            return None
        for step, stored, is_raised, _ in reversed(self._delivered):
            if error is stored or error is stored.__cause__:
                return step
            if (not is_raised or error.__cause__ is stored) and _restores_class(
                plain_error(error), plain_error(stored)
            ):
                return step
        return None

    def is_stored(self, error: BaseException, path: str = "") -> bool:
        """Return whether an error, one of its causes or one of its members comes from a step within `path`."""
        steps = filter(None, map(self.step_of, reasons_of(error)))
        return any(step.name.startswith((path, REPLAYED)) for step in steps)

    def receiver_of(self, error: BaseException) -> Task | None:
        """Return the task to which a step has raised this error, if any."""
        return next((task for _, stored, _, task in reversed(self._delivered) if stored is error), None)


def _is_sibling(failed: _Failed, match: Match) -> bool:
    if failed.match is None or failed.siblings is None or match.call.is_direct or match.handled is not None:
        return False
    has_function = match.arguments.code is failed.match.arguments.code
    is_message = match.call.ordinal is not None
    is_same_call = match.call.step.name == failed.step.name if is_message else has_function
    task = asyncio.current_task()
    return is_same_call and task in failed.siblings and _branch_of(task) == _branch_of(failed.task)


def _branch_of(task: Task | None) -> str:
    return getattr(task and task.get_coro(), "__qualname__", "")


def _may_undo(match: Match, failed: _Failed) -> bool:
    """A retry and a pause undo nothing."""
    assert failed.match is not None
    if match.call.retries is not None or match.source[0] is asyncio.sleep:
        return False
    return match.call.is_direct or failed.step in _received.get() or failed.task is None or failed.task.done()


def _restores_class(error: BaseException, stored: BaseException) -> bool:
    """Return whether an error has the agentbus class, such as `ModelUnavailable`, that a stored error has lost."""
    is_other_class = isinstance(error, AgentBusError) and type(error) is not type(stored)
    return is_other_class and type(error).__name__ == to_failure(stored).error_type
