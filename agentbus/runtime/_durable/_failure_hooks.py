"""Runs the `@on_final_failure` hooks of all kinds of stored work.

A hook may refund an order, so the order's handler must never run again once the hook has started, even if the process
dies before the failure is listed. The hook therefore has a record beside the work's other records of calls. That record
holds the work's error and the hook's attempts, and is stored before each attempt. A successor that finds the record
continues with the hook. The record travels with the dead letter or the failed turn, where it refuses a plain retry.

The hook is retried like any stored work, so an outage is waited out, and a bug or a crash gets a few attempts.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from copy import copy
from dataclasses import dataclass
from functools import partial
from math import inf

from google.protobuf.message import Message

from ..._text._strings import clip
from ...agents._agent_and_node_views import AgentView
from ...agents._behavior_specs import DEFAULT_BACKOFF, MAX_DELIVER
from ...agents._final_failure import FailedWork
from ...agents._handler_context import Context
from ...agents._repetition._model import HOOK_FAILED, HOOK_PATH, HOOK_UNDO, HookProgress
from ...agents._repetition._plain_steps import PlainStep, call_step
from ...agents._repetition._recorded_attempt import RecordedAttempt
from ...agents._repetition._stores import RecordStore
from ...errors import error_text
from ...messaging._durable._retry_policy import Attempts, RetryPolicy
from ...messaging._encoding._idempotency import Attempt, WorkOrigin
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import as_error, serialize, to_failure
from .._behaviors._task_errors import failure_of, is_cancelling
from ._retry_delays import RetryDelays

POLICY = RetryPolicy(MAX_DELIVER, exact=False)
ERROR_CHARACTERS = 300

type HookAttempt = Callable[[Attempt], Awaitable[None]]
"""Creates a context with the given ids, and passes it to `FailureHooks.call`."""


@dataclass(frozen=True, slots=True)
class HookOutcome:
    """How a hook has ended.

    Attributes:
        error: The error of the work itself. The first error stands, even if the work has been given up again.
        hook_error: A sentence that describes the error of the hook, or an empty string if the hook has succeeded.
    """

    error: Exception
    hook_error: str


class FailureHooks:
    """The hooks of one piece of failed work. An entity has several if several methods handle one event.

    Args:
        names: The names of the hooks. If a release has removed a hook that had started, there are none.
        origin: The origin of the work's ids.
        generation: See `WorkRecords.generation`.

    Attributes:
        has_changed_state: Set by an entity whose hooks have changed the key.
    """

    def __init__(
        self, host: AgentView, names: Sequence[str], store: RecordStore, origin: str, generation: int = 0
    ) -> None:
        self._host = host
        self._names = names
        self._store = store
        self._record = store.record(HOOK_PATH)
        self._ids = Attempt(WorkOrigin(origin)).restarted(f"final failure {generation}")
        self._may_have_acted = False
        self.has_changed_state = False

    @property
    def _progress(self) -> HookProgress:
        assert self._record.hook is not None
        return self._record.hook

    def _clock_s(self) -> float:
        return self._host.port.bus.clock_us() / 1e6

    async def run(self, error: Exception, attempt: HookAttempt, longest_pause_s: float = inf) -> HookOutcome | float:
        """Make attempts until the hooks have ended. The caller stores that end. Raises the errors of the store.

        Returns:
            The outcome, or the seconds until the next attempt if they exceed `longest_pause_s`.
        """
        if self._record.hook is None:
            self._record.hook = HookProgress(serialize(to_failure(error)), Attempts())
        elif not self._progress.has_ended:  # Nothing shows what an interrupted attempt has done.
            self._may_have_acted = True
        while not self._progress.has_ended:
            if (pause_s := await self._attempt(attempt)) > longest_pause_s:
                return pause_s
            await asyncio.sleep(pause_s)
        return self._outcome(error)

    def abandon(self, error: Exception, obstacle: Exception) -> HookOutcome:
        """End the hooks, because their record can never be stored."""
        self._end(_describe(obstacle))
        return self._outcome(error)

    def _outcome(self, error: Exception) -> HookOutcome:
        is_same = serialize(to_failure(error)) == self._progress.failure
        return HookOutcome(error if is_same else as_error(self._progress.failure), self._progress.error)

    async def _attempt(self, attempt: HookAttempt) -> float:
        """Return the pause before the next attempt."""
        before = self._progress.attempts
        if not self._names:
            return self._end("this release has no such hook")
        if POLICY.spent(before):
            return self._end(f"attempt {before.begun} did not finish, because its process died or was disconnected")
        attempts = before.next(self._clock_s())
        await self._save(attempts)
        try:
            await attempt(self._ids.restarted())
        except BaseException as raised:
            if (error := failure_of(raised)) is None:
                raise
            _raise_if_cancelled()
            return await self._failed(attempts, error)
        return self._end("")

    async def _failed(self, attempts: Attempts, error: Exception) -> float:
        remaining = POLICY.after(attempts, error, self._clock_s())
        text = _describe(error)
        if remaining is None:
            self._host.log.error("an @on_final_failure hook has failed", hook=self._names[0], exc_info=error)
            return self._end(text)
        self._host.log.warning("an @on_final_failure hook is retried", hook=self._names[0], error=text)
        await self._save(remaining)
        delays = RetryDelays(DEFAULT_BACKOFF, self._host.rng.random)
        return delays.after_failure(attempts, remaining, error, self._clock_s())

    async def _save(self, attempts: Attempts) -> None:
        self._record.hook = self._progress._replace(attempts=attempts)
        await self._store.save(self._record)

    def _end(self, error: str) -> float:
        has_effect = self._record.has_effect or self._may_have_acted or (self.has_changed_state and not error)
        self._record.undo = HOOK_UNDO if has_effect else ""
        sentence = error and HOOK_FAILED + error
        self._record.hook = self._progress._replace(has_ended=True, error=sentence)
        return 0.0

    async def call(self, message: Message, ctx: Context, chosen_id: str = "") -> None:
        """Call the hooks, and record their calls. `chosen_id` is the id that a turn's caller has chosen."""
        failed = FailedWork(id=chosen_id or ctx.message_id, message=message, error=as_error(self._progress.failure))
        recorded = RecordedAttempt(self._store, HOOK_PATH, ctx.clock, lambda: None)
        await recorded.run(partial(self._call_each, failed, ctx))
        _raise_if_cancelled()

    async def _call_each(self, failed: FailedWork[Message], ctx: Context) -> None:
        for number, name in enumerate(self._names):
            step = PlainStep((f"{HOOK_PATH}{number}",), getattr(self._host.agent, name), (failed, ctx))
            step.hook = step
            try:
                await call_step(step)
            finally:
                self._may_have_acted |= step.has_inner_step


def with_ids(inbound: Inbound, ids: Attempt) -> Inbound:
    """Return a durable event whose context has other ids. The handler may have left tasks that use the original."""
    copied = copy(inbound)
    copied.replace_attempt(ids)
    return copied


def _describe(error: Exception) -> str:
    text = " ".join(f"{type(error).__name__}: {error_text(error)}".split())
    return clip(text, ERROR_CHARACTERS).encode(errors="replace").decode()


def _raise_if_cancelled() -> None:
    """A hook that has swallowed or replaced a cancellation may have done only a part of its work."""
    if is_cancelling():
        raise asyncio.CancelledError
