"""Decides whether a failed turn can be reopened, and what the new turn inherits. Does no I/O.

A journal is never changed after its end, because its readers have seen that end. A retry therefore *reopens* a failed
turn as a new turn, which has the same idempotency keys and inherits the steps and their records.

An error counts as *followed* if the handler has called another step after the error. That step may have been a fallback
or a compensation, so a reopened turn keeps the error. All other failed steps run again. An error outside all steps is
not stored. It is final after a step, because nobody knows what the handler has done about it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace

from ..agents._repetition._codec import StoredCallRecord, encode_record
from ..agents._repetition._model import HOOK_PATH, HOOK_UNDO, CallRecord, HookProgress, Resolution
from ..agents._repetition._stop_errors import stop_of
from ..errors import HandlerFailed, TurnCancelled
from ._codec import failure_in
from ._machine import (
    HAD_EFFECT,
    INHERITED,
    REPLAYED,
    CallsChanged,
    Entry,
    StepCalled,
    StepFailure,
    StepFinished,
    StepId,
    TurnEnded,
)
from ._replay_state import ReplayState


def can_reopen(earlier: ReplayState) -> bool:
    """Return whether a repeated request starts a new turn, instead of reading the reply of the earlier turn."""
    end = earlier.ended
    if end is None or end.failure is None or isinstance(end.failure, TurnCancelled):
        return False
    return not is_final(earlier, end) and not is_undone_by_hook(earlier)


def hook_progress(journal: ReplayState) -> HookProgress | None:
    """Return how far a turn's `@on_final_failure` hook has come, or None if it has not started."""
    return record.hook if (record := journal.records.get(HOOK_PATH)) else None


def is_undone_by_hook(journal: ReplayState) -> bool:
    """Return whether a turn's hook has had an effect, so that only an operator's decision can reopen the turn."""
    return HOOK_PATH in journal.records and journal.records[HOOK_PATH].undo == HOOK_UNDO


def has_stopped(end: TurnEnded | None) -> bool:
    """Return whether agentbus has stopped a turn, or the work of one of its steps, which it could not repeat safely."""
    return end is not None and end.failure is not None and bool(stop_of(end.failure))


def is_lost(end: TurnEnded) -> bool:
    """Return whether agentbus has ended the turn without its handler, for example after too many crashes."""
    return end.cause is None and isinstance(end.failure, HandlerFailed) and end.failure.error_type == "Lost"


def is_final(failed: ReplayState, end: TurnEnded) -> bool:
    """Return whether a failed turn has nothing that could run again."""
    if end.is_final is not None or is_lost(end):
        return bool(end.is_final) and not is_lost(end)
    steps = _steps(failed)
    causes = _causes(failed, end)
    is_cause_kept = any(_is_followed(failed, step) for step in causes)
    dropped = _dropped(failed)
    cancelled = {step for step in failed.failures if step not in failed.outcomes and not _is_followed(failed, step)}
    skipped_paths = tuple(step.path for step in steps if step not in dropped)
    for step in (dropped | cancelled).difference(causes if is_cause_kept else ()):
        if not step.name.startswith(skipped_paths):
            return False
    return is_cause_kept or has_own_step(failed)


def has_own_step(journal: ReplayState) -> bool:
    """Return whether the handler has called a step itself, and not only within a tool or a framework."""
    calls = (call for calls in journal.calls.values() for call in calls.values())
    paths = (REPLAYED, *(step.path for step in journal.outcomes))
    return any(not call.scope if call.arguments else not call.step.name.startswith(paths) for call in calls)


def inherited_entries(failed: ReplayState) -> list[Entry]:
    """Return the entries with which the journal of a reopened turn starts. The steps keep their order."""
    dropped = _dropped(failed)
    kept = {step: outcome for step, outcome in _inheritable(failed).items() if step not in dropped}
    ordered: list[tuple[int, Entry]] = [(failed.ended_at[step], StepFinished(step, kept[step])) for step in kept]
    for step, failure in failed.failures.items():
        if step in kept or (failure.is_followed and step not in dropped):
            ordered.append((failed.ended_at[step], failure))
    for call in (call for calls in failed.calls.values() for call in calls.values()):
        failure = failed.failures.get(call.step)
        is_harmless = failure is not None and failure.is_key_unused and call.step not in kept
        ordered.append((failed.called_at[call.step], replace(call, is_optional=True) if is_harmless else call))
    ordered.sort(key=lambda each: each[0])
    succeeded = {step.path for step in kept if step not in failed.failures}
    records = (record for path, record in failed.records.items() if path not in succeeded)
    return [*(entry for _, entry in ordered), *failed.tool_calls.values(), *_record_entries(records)]


def resolved_entries(entries: Iterable[Entry], resolution: Resolution) -> Iterator[Entry]:
    """Apply an operator's decision to the result of `inherited_entries`."""
    entries = list(entries)
    state = ReplayState()
    for entry in entries:
        state.read(entry)
    undone: set[str] = set()
    for path, record in state.records.items():
        generation = record.generation
        record.resolve(resolution)
        if record.generation != generation:
            undone.add(path)
    for entry in entries:
        if isinstance(entry, StepCalled):  # A new step has a new key, new ids and new inner steps.
            is_undone = entry.key_path in undone and not state.has_finished(entry.step)
            yield replace(entry, resolution=resolution, is_abandoned=entry.is_abandoned or is_undone)
        elif isinstance(entry, StepFailure):
            yield replace(entry, resolution=resolution)
        elif not isinstance(entry, CallsChanged):
            yield entry
    yield from _record_entries(state.records.values())


def _record_entries(records: Iterable[CallRecord]) -> Iterator[CallsChanged]:
    """A record may be larger than one entry, so each entry adds one call."""
    for record in records:
        head = encode_record(replace(record, calls=[], hook=None))
        if not record.calls and (record.undo or record.has_effect or record.generation):
            yield CallsChanged(head)
        for call in encode_record(record).calls:
            part = StoredCallRecord(calls=[call], call_count=call.number + 1)
            part.MergeFrom(head)
            yield CallsChanged(part)


def _is_followed(journal: ReplayState, step: StepId) -> bool:
    return step in journal.failures and journal.failures[step].is_followed


def _dropped(failed: ReplayState) -> set[StepId]:
    """Return the failed steps that a reopened turn runs again."""
    dropped: set[StepId] = set()
    is_in_last_failures = True
    for step, outcome in reversed(_steps(failed).items()):
        if failure_in(outcome) is None:
            is_in_last_failures = False
        elif not _is_followed(failed, step) if step in failed.failures else is_in_last_failures:
            dropped.add(step)  # Before version 0.5.0, a journal had no details of its errors.
    return dropped


def _causes(failed: ReplayState, end: TurnEnded) -> list[StepId]:
    """Return the step whose error has ended the turn, and the inner steps from which that error has come."""
    causes: list[StepId] = []
    step = end.cause
    while step is not None and step in failed.failures and step not in causes:
        causes.append(step)
        step = failed.failures[step].cause
    return causes


def _steps(journal: ReplayState) -> dict[StepId, bytes]:
    return {step: outcome for step, outcome in _inheritable(journal).items() if step != HAD_EFFECT}


def _inheritable(journal: ReplayState) -> dict[StepId, bytes]:
    return {
        step: value for step, value in journal.outcomes.items() if step != INHERITED and journal.event not in step.name
    }
