"""Decides when a turn's `@on_final_failure` hook runs, and how a turn is retried that its hook may have undone."""

from __future__ import annotations

from ..agents._behavior_collection import failure_hook_of
from ..agents._repetition._model import HOOK_UNDO, Resolution
from ..agents._repetition._stop_errors import awaits_operator
from ..errors import Refused
from ._codec import HEAD, FailedTurn, TurnAsked, decode
from ._failure_rules import is_deliberate
from ._machine import CallsChanged, TurnEnded
from ._reopening import hook_progress
from ._replay_state import ReplayState

UNDONE_REMEDY = (
    "Its @on_final_failure hook has had an effect, which may have undone the steps. To run all steps again with new "
    "keys, use `agentbus turn retry --as-new`. Pass --recorded instead only if the finished steps still stand."
)


def needs_hook(agent: type, behavior: str, replay: ReplayState, end: TurnEnded) -> bool:
    """Return whether a turn that is about to end must first run its hook, or finish a hook that has started."""
    if end.failure is None:
        return False
    if hook_progress(replay) is not None:
        return True
    if is_deliberate(end, end.failure) or awaits_operator(end.failure):
        return False
    return bool(failure_hook_of(agent, behavior))


def check_decision(failed: FailedTurn, asked: TurnAsked, resolution: Resolution | None) -> bool:
    """Return whether the hook of a failed turn has had an effect. Without a decision, raise `Refused` instead."""
    entries = decode(asked.inherited, f"turn {failed.id}") if asked.inherited else ()
    is_undone = any(isinstance(entry, CallsChanged) and entry.changes.undo == HOOK_UNDO for entry in entries)
    if is_undone and resolution is None:
        raise Refused(f"turn {failed.id!r} was not retried. {UNDONE_REMEDY}")
    return is_undone


def start_over(retry: TurnAsked) -> None:
    """Let the retry of an undone turn inherit neither steps nor keys."""
    retry.inherited = HEAD
    retry.key_origin = retry.id
    retry.ClearField("first_stored_s")
    retry.receipt.ClearField("first_event")
    if retry.receipt.key:
        retry.receipt.key = f"{retry.receipt.place} {retry.id}"
