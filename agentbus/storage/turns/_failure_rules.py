"""Decides which failed turns need an operator, and which of them are safe to retry. Does no I/O."""

from __future__ import annotations

from traceback import walk_tb

from ..._support._failure_classification import FailureKind, classify
from ...errors import HandlerFailed, Refused, TurnCancelled
from ._fan_outs import is_application
from ._machine import CALLED_TOOLS, HAD_EFFECT, ReplayState, TurnEnded
from ._reopening import is_final
from ._step_outcomes import ChangedResultType


def is_deliberate(end: TurnEnded, error: Exception) -> bool:
    """Return whether the turn was cancelled, or whether its handler has answered by raising its own refusal."""
    if end.cause is not None:
        return False
    frames = [frame for frame, _ in walk_tb(error.__traceback__)]
    if not frames:  # The error comes from the journal.
        return isinstance(error, Refused | TurnCancelled)
    return _is_refusal(error) and is_application(frames[-1])


def may_have_had_effect(replay: ReplayState, error: Exception) -> bool:
    """Return whether a turn may have changed something.

    We cannot know what a step does, so each step and each message counts, except for the call that was refused.
    """
    calls = sum(map(len, replay.calls.values())) + replay.sent_messages
    if CALLED_TOOLS in replay.outcomes or isinstance(error, ChangedResultType):
        return True
    is_bug = isinstance(error, HandlerFailed) and classify(error).kind is FailureKind.BUG  # It may follow an effect.
    if _is_refusal(error) and not is_bug:
        return calls > 1
    return calls > 0 or HAD_EFFECT in replay.outcomes


def is_lost(end: TurnEnded) -> bool:
    """Return whether agentbus has ended the turn without its handler, for example after too many crashes."""
    return end.cause is None and isinstance(end.failure, HandlerFailed) and end.failure.error_type == "Lost"


def may_have_compensated(replay: ReplayState, end: TurnEnded) -> bool:
    """Return whether the handler has reacted to its error with work that a retry would not undo."""
    return not is_lost(end) and is_final(replay, end)


def _is_refusal(error: Exception) -> bool:
    return classify(error, answered=True).kind is FailureKind.REFUSAL
