"""Decides how a turn ends, and which failed turns need an operator. Does no I/O."""

from __future__ import annotations

from contextlib import suppress

from .._support._failure_classification import FailureKind, classify
from .._support._repeatable_errors import HANDLER_STARTED
from ..declared._sender_conflicts import ConflictingDeclaration
from ..errors import HandlerFailed
from ._machine import CALLED_TOOLS, HAD_EFFECT, TurnEnded
from ._outage_waits import has_given_up
from ._reopening import has_own_step, has_stopped
from ._replay_state import ReplayState
from ._step_outcomes import ChangedResultType
from ._step_runner import StepRunner


def end_of(steps: StepRunner, error: Exception | None, *, is_overdue: bool = False) -> TurnEnded:
    """Return the journal's last entry for a handler that has ended with this error.

    Args:
        is_overdue: Whether the middleware `deadline` has cancelled the handler.
    """
    cause = steps.errors.step_of(error)
    is_answer = error is None or is_deliberate(TurnEnded(error, cause), error)
    if is_answer and steps.facts.stop_error is None:
        with suppress(HandlerFailed):  # It becomes the turn's `stop_error`.
            steps.lookup.check_end(steps.root)
    if steps.facts.stop_error is not None:  # Any retry makes the same checks again.
        return TurnEnded(steps.facts.stop_error, is_final=False)
    if error is not None and is_overdue and has_own_step(steps.facts.replay):
        return TurnEnded(error, cause, is_final=True)  # Each repeated request would start the slow step again.
    if error is not None and not steps.errors.is_stored(error) and has_given_up(error):
        return TurnEnded(error, is_final=False)  # A framework has called a model or a tool outside all steps.
    return TurnEnded(error, cause)


def is_deliberate(end: TurnEnded, error: Exception) -> bool:
    """Return whether the turn was cancelled, or whether its handler has answered by raising its own refusal."""
    is_received = HANDLER_STARTED in vars(error) and error.__traceback__ is not None
    return end.cause is None and classify(error).kind is FailureKind.REFUSAL and not is_received


def may_have_had_effect(replay: ReplayState, error: Exception) -> bool:
    """Return whether a turn may have changed something.

    We cannot know what a step does, so each step and each message counts, except for the call that was refused.
    """
    calls = sum(map(len, replay.calls.values()))
    if CALLED_TOOLS in replay.outcomes or isinstance(error, ChangedResultType) or has_stopped(replay.ended):
        return True
    is_bug = isinstance(error, HandlerFailed) and classify(error).kind is FailureKind.BUG  # It may follow an effect.
    is_unread = isinstance(error, ConflictingDeclaration)  # This release has refused a message, so no call was refused.
    if classify(error, answered=True).kind is FailureKind.REFUSAL and not (is_bug or is_unread):
        return calls > 1 or (calls == 1 and HAD_EFFECT in replay.outcomes)
    return calls > 0 or HAD_EFFECT in replay.outcomes
