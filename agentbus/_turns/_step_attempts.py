"""Makes the attempts at one step, and decides whether an error is waited out.

Each attempt is a `RecordedAttempt` with the same key. Only the innermost step waits, because its enclosing steps would
multiply its patience. The steps of agentbus itself make one attempt, and wait within their functions if they need to.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any, cast

from .._support._failure_classification import classify, is_fatal
from .._support._http_errors import http_failure_of
from .._support._repeatable_errors import HANDLER_STARTED, never_began
from .._support._unknown_outcomes import UNKNOWN_OUTCOME, has_unknown_outcome, is_inconclusive
from ..agents._enclosing_permits import pause_enclosing_limits
from ..agents._repetition._decisions import DECISION
from ..agents._repetition._expiry import first_expiry
from ..agents._repetition._model import CallRecord
from ..agents._repetition._recorded_attempt import RecordedAttempt
from ..agents._repetition._running import OutgoingCall
from ..agents._repetition._stop_errors import expired_receipt
from ..agents._repetition._work_records import WorkRecords
from ..bidding._awarded_jobs import Deal
from ..errors import Busy
from ..storage.turns._model import TurnInterrupted, reasons_of
from ._machine import StepId
from ._outage_waits import StepOutage, has_given_up, is_outage
from ._step_errors import StepErrors
from ._step_matching import Match, StepMatcher
from ._step_outcomes import decode_typed, encode_typed
from ._step_scope import StepScope
from ._turn_facts import JournalRecords, TurnFacts

LONGEST_WAIT_S = 120.0
"""Takes the place of a deadline, which bounds how long a new message waits for the recorded messages."""
_KEY_IN_USE = (409, 425)
"""The statuses with which a server answers a retry while it still works on the earlier attempt."""
_TURNED_AWAY = (429, 503, 529)


@dataclass(slots=True, eq=False)
class StepCall:
    """One call of a step. The steps of agentbus itself are matched only by position, and have no `match`.

    Attributes:
        called_s: The loop time of the call.
        has_outer_key: Whether the call has received the key of its handler or of its enclosing step.
    """

    step: StepId
    outer: StepScope
    match: Match | None = None
    matcher: StepMatcher | None = None
    called_s: float = 0.0
    has_outer_key: bool = False


class StepAttempt(RecordedAttempt):
    """An attempt within a turn. Each replay gets a step's stored error again, so a reaction to it can be repeated."""

    def __init__(self, facts: TurnFacts, errors: StepErrors, path: str) -> None:
        super().__init__(JournalRecords(facts), path, facts.clock, lambda: LONGEST_WAIT_S, facts.stop)
        self._started_s = facts.started_s  # The handler may have passed the current time as an argument.
        self._errors = errors
        self.winners: dict[str, None] = {}  # the agents that have completed the attempt's jobs

    async def _send[T](self, outgoing: OutgoingCall[T], handled: BaseException | None) -> T:
        result = await super()._send(outgoing, handled)
        if outgoing.route.verb == "delegate":
            self.winners |= dict.fromkeys(each.agent for each in cast("Deal[Any]", result).winners)
        return result

    def _is_refusal(self, error: BaseException) -> bool:
        return self._errors.step_of(error) is not None or super()._is_refusal(error)


class StepAttempts:
    """Use it as in ``while await attempts.begin(): ...; await attempts.end(result_or_error)``.

    Args:
        rewind: Prepares the steps within a path for another attempt.

    Attributes:
        scope, recorded: The scope and the messages of the latest attempt.
        value: The result or the error of the latest attempt.
        has_used_key: Whether an attempt may have used the key, or sent a message.
    """

    scope: StepScope
    recorded: StepAttempt

    def __init__(
        self,
        facts: TurnFacts,
        errors: StepErrors,
        call: StepCall,
        patience_s: float | None,
        rewind: Callable[[str], None],
    ) -> None:
        self._facts = facts
        self._errors = errors
        self._call = call
        self._rewind = rewind
        self._outage: StepOutage | None = None
        self._is_over = False
        self._is_retry = False  # whether an earlier attempt may have had the key
        self._has_begun = False
        self.value: Any = None
        self.has_used_key = call.has_outer_key
        if (match := call.match) is not None:
            self._outage = StepOutage(facts, match.call, patience_s)
            self._is_retry = match.is_recorded or bool(match.call.reused_key)
            last = self._outage.last  # An attempt that was interrupted has left no trace of its key.
            self.has_used_key |= last.has_used_key if last.attempts else self._is_retry

    @property
    def winners(self) -> Collection[str]:
        """The agents that have completed the jobs of the latest attempt."""
        return self.recorded.winners if self._has_begun else ()

    def stop_waiting(self) -> None:
        """End the step with its present error, or else with the outcome of its running attempt."""
        if self._outage is not None:
            self._outage.interrupt()

    def start_patience(self) -> None:
        """Count the patience from now, because the step has waited for a limit."""
        if self._outage is not None:
            self._outage.reset()

    def close(self) -> None:
        """Record that the step has ended, perhaps during an attempt."""
        self.has_used_key |= self._has_begun and self.recorded.record.has_effect
        if self._outage is not None:
            self._outage.reset()

    async def begin(self) -> bool:
        """Wait until an attempt is due, and return False if the step ends with `value` instead."""
        if self._is_over:
            return False
        if self._has_begun:
            self._rewind(self._call.step.path)
            self._is_retry = True
        self.scope = self._new_scope()
        if self._outage is not None and self._outage.attempts and not await self._outage.wait():
            if not self._has_begun:
                assert self._call.match is not None
                self.value = decode_typed(
                    self._outage.last.outcome, "a step", self._call.match.source, None, lambda _: None
                )
            return False
        self._has_begun = True
        self.recorded = StepAttempt(self._facts, self._errors, self.scope.key_path)
        self.recorded.start()
        if self.recorded.record.calls:
            await self._check_receipts(self.recorded.record)
        return True

    async def _check_receipts(self, record: CallRecord) -> None:
        """Stop the turn if a receiver may have forgotten a message that the attempt would repeat."""
        forced_s = self._facts.stored_s if (decision := DECISION.get()) and decision.is_forced else 0.0
        expiry = await first_expiry(self._facts.port, WorkRecords({record.path: record}, forced_s=forced_s))
        if expiry is not None and expiry.time_s <= self._facts.clock():
            raise self._facts.stop(expired_receipt(expiry.call))

    def _new_scope(self) -> StepScope:
        """A retry that the handler has called uses the key of an earlier step."""
        path, outer, match = self._call.step.path, self._call.outer, self._call.match
        if match is not None and (key_path := match.call.reused_key):
            retries = [each for each in self._facts.replay.reusing_paths.get(key_path, ()) if each != path]
            scope = outer.inner(path, key_path, [key_path, *retries], match.call.id_salt)
        else:
            scope = outer.inner(path)
        scope.task = asyncio.current_task()
        scope.is_within_step |= match is not None
        return scope

    async def end(self, value: Any) -> None:
        """End the attempt with its result or its error. Raises the error that stops the turn."""
        self.value = value
        error = value if isinstance(value, Exception) else None
        self._is_over = True
        if error is not None and not self._errors.is_stored(error, self.scope.path):
            pause_enclosing_limits(error)
        self._facts.waits.hand_over_after(error)
        self._facts.raise_if_over()
        await self.recorded.finish(error)
        record = self.recorded.record
        if error is None:
            self.has_used_key = True
            return
        self.has_used_key |= record.has_effect
        if self._is_retry and is_inconclusive(error):
            vars(error)[UNKNOWN_OUTCOME] = True
        if self._outage is None or record.undo or has_given_up(error) or self._errors.is_stored(error, self.scope.path):
            return
        is_known_outage = self._is_outage(error)
        if is_known_outage or (classify(error).unrecognized and has_unknown_outcome(error) and not is_fatal(error)):
            assert self._call.match is not None
            has_key = record.has_read_key or any(each.route.verb != "step" for each in record.calls)
            is_reply = HANDLER_STARTED in vars(error)  # A record forgets the messages without an effect.
            is_safe = has_key or is_reply or self._call.has_outer_key or _is_turned_away(error)
            self._is_over = not await self._outage.failed(
                error,
                encode_typed(error, self._call.match.source),
                has_used_key=self.has_used_key,
                is_bounded=not (is_known_outage and is_safe),
            )

    def _is_outage(self, error: Exception) -> bool:
        if is_outage(error) or isinstance(error, TurnInterrupted):  # A repeated request joins the interrupted turn.
            return True
        return self._is_retry and any(_status(each) in _KEY_IN_USE for each in reasons_of(error))


def _status(error: BaseException) -> int:
    response = http_failure_of(error)
    return response.status if response else 0


def _is_turned_away(error: BaseException) -> bool:
    """Return whether an outage has kept the failed call from starting."""
    innermost = (each for each in reasons_of(error) if not isinstance(each, BaseExceptionGroup))
    check = all if isinstance(error, BaseExceptionGroup) else any
    return check(never_began(each) or isinstance(each, Busy) or _status(each) in _TURNED_AWAY for each in innermost)
