"""Pauses between the attempts at a step, a model call or a tool call that has met an outage.

A turn stores the start of the outage and its attempts, so that parking and crashes do not restart the patience. Each
attempt adds to the journal, so the pauses keep growing, and a day takes about a hundred attempts.
"""

from __future__ import annotations

import asyncio
from contextlib import nullcontext
from dataclasses import replace

from .._concurrency._tasks import wait_for_event
from .._support._error_attributes import is_marked
from .._support._failure_classification import FailureKind, classify, is_fatal
from .._support._retry_after import retry_after_of
from .._text._strings import clip
from ..agents._handler_context import Context, bus_of
from ..errors import error_text
from ..messaging._bus import Bus
from ..messaging._durable._retry_policy import PATIENCE_S
from ..observability._loggers import LogRateLimiter
from ..runtime._durable._retry_delays import RETRY_AFTER_JITTER, spread_delay_s
from ..storage.turns._model import reasons_of
from ._machine import CallOutage, StepCalled
from ._step_scope import current_scope, step_path
from ._stop_errors import label_of
from ._turn_facts import JournaledContext, TurnFacts
from ._waiting import LONG_S, SHORT_S, is_within_work
from ._waiting_callers import BEFORE_ERROR, wait_for_answer, was_answered

MARGIN_S = 600.0
"""The last attempt starts this long before the receipts of the first attempt expire."""
UNSAFE_ATTEMPTS = 5
"""The most attempts that may each have had an effect without a key."""
FIRST_PAUSE_S = 0.5
STEADY_PAUSE_S = 30.0
PAUSE_SHARE = 0.1
"""The longest pause as a share of the outage so far, if that exceeds `STEADY_PAUSE_S`."""
WARN_EVERY_S = 60.0
GIVEN_UP = "__agentbus_given_up__"
"""The attribute that marks an error for which a call has stopped waiting, so that no enclosing step waits again."""


def is_outage(error: BaseException) -> bool:
    """Return whether another attempt may succeed once a service is back."""
    return classify(error).kind is FailureKind.OUTAGE and not is_fatal(error)


def has_given_up(error: BaseException) -> bool:
    """Return whether a call has stopped waiting with this error, or with one of its causes."""
    return any(is_marked(each, GIVEN_UP) for each in reasons_of(error))


class _Warnings(LogRateLimiter):
    """Limits a node's warnings, because one outage affects many turns."""

    def __init__(self, bus: Bus) -> None:
        super().__init__(bus.loop, every_s=WARN_EVERY_S)


class OutageWait:
    """The pauses of one call. Create it before the first attempt, and call `reset` after the last one.

    Args:
        name: Identifies the call within the running step. A waiting caller's timeout mentions it.
        patience_s: The seconds from the first attempt to the last one. The default ends just before receipts expire.
        awaited_patience_s: Replaces a longer `patience_s` while a caller waits for the turn's reply.

    Attributes:
        last: The entry of the last failed attempt.
    """

    def __init__(
        self, ctx: Context, name: str, patience_s: float | None = None, awaited_patience_s: float | None = None
    ) -> None:
        self._ctx = ctx
        self._label = name
        self._patience_s = PATIENCE_S - MARGIN_S if patience_s is None else patience_s
        self._awaited_patience_s = awaited_patience_s
        self._facts: TurnFacts | None = ctx.facts if isinstance(ctx, JournaledContext) else None
        self._may_park = (scope := current_scope()) is None or not scope.is_within_step
        self._is_step = False
        self._interrupted = asyncio.Event()
        self._began_s = ctx.clock()
        self.last = self._stored(step_path() + name)

    def _stored(self, name: str) -> CallOutage:
        return (self._facts and self._facts.replay.outages.get(name)) or CallOutage(name)

    @property
    def attempts(self) -> int:
        """The failed attempts so far, including those of earlier runs."""
        return self.last.attempts

    def reset(self) -> None:
        """Record that the outage is over. A further outage has its own patience."""
        self._began_s = self._ctx.clock()
        if self.last.attempts:
            self._record(CallOutage(self.last.name))

    async def pause(self, error: Exception, *, is_bounded: bool = False) -> bool:
        """Wait until the next attempt is due, and return False if the caller must raise the error instead.

        A durable turn may be parked meanwhile.

        Args:
            is_bounded: Whether the attempt counts towards `UNSAFE_ATTEMPTS`.
        """
        if (state := self._next_state(error, is_bounded)) is not None:
            self._record(state)
            if await self._wait_until_due():
                return True
        vars(error)[GIVEN_UP] = True
        self.reset()
        return False

    def _next_state(self, error: Exception, is_bounded: bool) -> CallOutage | None:
        """Return the entry for a failed attempt, or None if no further attempt is allowed."""
        last = self.last
        first_s = last.first_s or self._began_s
        now_s = self._ctx.clock()
        state = CallOutage(last.name, last.attempts + 1, last.unsafe_attempts + is_bounded, first_s)
        latest_s = first_s + self._patience_s
        if now_s >= latest_s - 0.001 or state.unsafe_attempts >= UNSAFE_ATTEMPTS or self._interrupted.is_set():
            return None
        question = 0
        if self._facts is not None and self._awaited_patience_s is not None:
            if now_s >= first_s + self._awaited_patience_s - 0.001:
                question = self._facts.replay.questions + 1
            else:
                latest_s = min(latest_s, first_s + self._awaited_patience_s)
        due_s = min(latest_s, now_s + self._pause_s(state, error, is_bounded))
        last_error = clip(" ".join(f"{type(error).__name__}: {error_text(error)}".split()), 200)
        status = f"{self._label}{BEFORE_ERROR}{last_error}".encode(errors="replace").decode()
        if count := bus_of(self._ctx).shared(_Warnings).due(("outage", self._ctx.me, self._ctx.topic)):
            turn = {} if self._facts is None else {"turn": self._facts.turn}
            self._ctx.log.warning("a call waits out an outage", call=self._label, error=last_error, count=count, **turn)
        return replace(state, due_s=due_s, status=status, question=question)

    def _pause_s(self, state: CallOutage, error: Exception, is_bounded: bool) -> float:
        now_s = self._ctx.clock()
        if is_bounded:
            pause_s = spread_delay_s(state.unsafe_attempts)
        else:
            longest_s = max(STEADY_PAUSE_S, PAUSE_SHARE * (now_s - state.first_s))
            pause_s = min(FIRST_PAUSE_S * 2 ** min(state.attempts - 1, 20), longest_s)
            pause_s *= (1 + self._ctx.rng.random()) / 2  # Turns that have failed together must not retry together.
        if asked_s := retry_after_of(error).wait_s(now_s):
            asked_s *= 1 + RETRY_AFTER_JITTER * self._ctx.rng.random()
        return max(pause_s, asked_s)

    def _record(self, state: CallOutage) -> None:
        self.last = state
        if self._facts is not None:
            self._facts.record(state)

    async def _wait_until_due(self) -> bool:
        """Return False if a waiting caller must get the error, or if the pause was interrupted."""
        facts, question = self._facts, self.last.question
        if facts is not None:
            await facts.journal.stored()
            if question and await wait_for_answer(self._ctx, facts.turn, question):
                return False
        may_park = self._may_park and self.last.due_s - self._ctx.clock() > SHORT_S
        revision = None
        while not self._interrupted.is_set() and (left_s := self.last.due_s - self._ctx.clock()) > 0.001:
            if facts is None or not may_park:
                with nullcontext() if facts is None else facts.waits.pausing():
                    await wait_for_event(self._interrupted, left_s)
                continue
            revision = await facts.waits.wait(revision, left_s, is_timer=self._is_step, is_long=left_s > LONG_S)
            if question and await was_answered(self._ctx, facts.turn, question):
                return False
        if facts is not None:
            await facts.journal.confirm()
            facts.raise_if_over()
        return not self._interrupted.is_set()


class StepOutage(OutageWait):
    """The pauses of an application's step, which stores its last error, so that it can give up in a later run."""

    def __init__(self, facts: TurnFacts, call: StepCalled, patience_s: float | None) -> None:
        super().__init__(facts.ctx, label_of(call), patience_s)
        self._facts = facts
        self._may_park = not is_within_work()  # A replay would repeat the code of an enclosing step or tool.
        self._is_step = True
        self.last = self._stored(call.step.path)

    async def failed(self, error: Exception, outcome: bytes, *, has_used_key: bool, is_bounded: bool) -> bool:
        """Record a failed attempt, and return whether another one may follow."""
        if (state := self._next_state(error, is_bounded)) is not None:
            self._record(replace(state, outcome=outcome, has_used_key=has_used_key))
        return state is not None

    async def wait(self) -> bool:
        """Wait until the next attempt is due, and return False if the step must end with its last error instead."""
        if not await self._wait_until_due():
            return False
        # No process may have run the turn for so long that the receivers have forgotten its ids.
        return self._ctx.clock() < self.last.first_s + max(PATIENCE_S, self._patience_s + MARGIN_S)

    def interrupt(self) -> None:
        """Allow no further attempt after an outage."""
        self._interrupted.set()
        if self._facts is not None and self.last.attempts:
            self._facts.waits.wake_tasks()
