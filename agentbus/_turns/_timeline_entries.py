"""Converts the entries of a journal into the entries of a timeline. Does no I/O.

The time of an entry is the time at which the broker stored its value, so a journal needs no clock of its own.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

from ..agents._repetition._codec import apply_changes
from ..agents._repetition._model import HOOK_FAILED, HOOK_PATH, CallRecord
from ..runtime._durable._codec import OutcomeFields
from ..storage._timelines._codec import winners_in
from ..storage._timelines._messages import Pools, parse_message
from ..storage._timelines._model import TimelineEntry
from ._codec import StepOutcome, decode_outcome, failure_in
from ._failed_turns import describe_error
from ._machine import (
    INHERITED,
    SLEEP,
    CallOutage,
    CallsChanged,
    Entry,
    StepCalled,
    StepFailure,
    StepFinished,
    StepId,
    TurnClaimed,
    TurnEnded,
    TurnRetried,
)
from ._signal_mailbox import DEADLINE, RECEIVE
from ._summaries import describe_end
from ._waiting_callers import BEFORE_ERROR

FACT = "agentbus: "
"""Starts the names of the steps that only record a fact."""
HOOK = StepId(FACT + "the hook", 0)
"""Stands for the `@on_final_failure` hook among the open steps."""


class JournalTimeline:
    """Pass all entries of one journal to `read`, and then take `entries`.

    Args:
        results: Whether to decode the results of the steps.
        shows_inherited: Whether to keep the steps that a retry has copied from the failed turn.
    """

    def __init__(self, pools: Pools, *, results: bool, shows_inherited: bool) -> None:
        self.entries: list[TimelineEntry] = []
        self._pools = pools
        self._results = results
        self._shows_inherited = shows_inherited
        self._node = ""  # the node of the latest run
        self._event = ""  # the id of the turn's event
        self._open: dict[StepId, int] = {}  # the positions in `entries` of the steps and sleeps that have not ended
        self._ended: set[StepId] = set()
        self._hook = CallRecord(HOOK_PATH)

    def read(self, entry: Entry, time_s: float) -> None:
        """Add what the next entry of the journal means, if anything."""
        match entry:
            case TurnClaimed():
                status = "resumed" if self._event else "started"
                self._node = entry.node
                self._event = entry.event
                self._add(TimelineEntry(time_s=time_s, kind="run", name=entry.behavior, status=status))
            case StepCalled() if entry.step not in self._open and entry.step not in self._ended:
                self._open[entry.step] = self._add(_started(entry, time_s))
            case StepFinished():
                self._read_outcome(entry.step, entry.outcome, time_s)
            case StepFailure() if entry.step in self._open:
                self._close(entry.step, time_s, status="cancelled")
            case CallOutage() if entry.attempts:
                name, _, error = entry.status.partition(BEFORE_ERROR)
                attempt = TimelineEntry(time_s=time_s, kind="attempt", name=name, status="failed", error=error)
                self._add(replace(attempt, attempts=entry.attempts, due_s=entry.due_s))
            case TurnRetried():
                attempt = TimelineEntry(time_s=time_s, kind="attempt", status="failed", error=entry.error)
                self._add(replace(attempt, attempts=entry.number))
            case CallsChanged() if entry.changes.path == HOOK_PATH:
                self._read_hook(entry, time_s)
            case TurnEnded():
                self._read_end(entry.failure, time_s)
            case _:
                pass

    def _add(self, entry: TimelineEntry) -> int:
        self.entries.append(replace(entry, node=self._node))
        return len(self.entries) - 1

    def _close(self, step: StepId, time_s: float, **fields: Any) -> None:
        position = self._open.pop(step)
        self._ended.add(step)
        self.entries[position] = replace(self.entries[position], ended_s=time_s, node=self._node, **fields)

    def _read_outcome(self, step: StepId, outcome: bytes, time_s: float) -> None:
        if step == INHERITED:
            self._mark_inherited()
        elif step.name.startswith(DEADLINE):
            self._read_deadline(step, outcome)
        elif SLEEP in step.name:
            self._read_sleep(step, outcome, time_s)
        elif outcome and not self._is_fact(step):
            if step not in self._open:  # The steps of agentbus itself record no call.
                self._open[step] = self._add(TimelineEntry(time_s=time_s, kind="step", name=step.name))
            if (error := failure_in(outcome)) is not None:
                self._close(step, time_s, status="failed", error=describe_error(error), winners=winners_in(outcome))
            else:
                value = _result(outcome, self._pools) if self._results else None
                self._close(step, time_s, status="done", value=value, winners=winners_in(outcome))

    def _is_fact(self, step: StepId) -> bool:
        return step.name.startswith(FACT) or bool(self._event and self._event in step.name)

    def _read_deadline(self, step: StepId, outcome: bytes) -> None:
        wait = StepId(step.name.removeprefix(DEADLINE).removesuffix(f" in {self._event}"), step.number)
        if (position := self._open.get(wait)) is not None:
            self.entries[position] = replace(self.entries[position], due_s=decode_outcome(outcome, step.name))

    def _read_sleep(self, step: StepId, outcome: bytes, time_s: float) -> None:
        if (times := decode_outcome(outcome, "a sleep")) is not None:
            seconds, due_s, *_ = times
            sleep = TimelineEntry(time_s=time_s, kind="sleep", name=f"{seconds:g} s", status="waiting", due_s=due_s)
            self._open[step] = self._add(sleep)
        elif (start := StepId(step.name.removesuffix(", ended"), step.number)) in self._open:
            self._close(start, time_s, status="done")

    def _read_hook(self, entry: CallsChanged, time_s: float) -> None:
        apply_changes(self._hook, entry.changes)
        if (progress := self._hook.hook) is None or HOOK in self._ended:
            return
        if HOOK not in self._open:
            self._open[HOOK] = self._add(TimelineEntry(time_s=time_s, kind="hook", status="running"))
        position = self._open[HOOK]
        failed_attempts = progress.attempts.begun if progress.error else progress.attempts.begun - 1
        self.entries[position] = replace(self.entries[position], attempts=failed_attempts)
        if progress.has_ended:
            error = progress.error.removeprefix(HOOK_FAILED)
            self._close(HOOK, time_s, status="failed" if error else "done", error=error)

    def _mark_inherited(self) -> None:
        """All steps so far are copies. Those without an outcome run again, unless the turn takes another path."""
        still_open = {position: step for step, position in self._open.items()}
        copies = self.entries
        self.entries = []
        self._open.clear()
        for position, entry in enumerate(copies):
            if position in still_open:
                self._open[still_open[position]] = len(self.entries)
                self.entries.append(entry)
            elif entry.kind == "run":
                self.entries.append(entry)
            elif self._shows_inherited:
                self.entries.append(replace(entry, status="inherited", node="", ended_s=None))

    def _read_end(self, failure: Exception | None, time_s: float) -> None:
        for step in list(self._open):
            self._close(step, time_s, status="unfinished")
        status, error = describe_end(failure)
        self.entries.append(TimelineEntry(time_s=time_s, kind="end", status=status, error=error))


def _started(call: StepCalled, time_s: float) -> TimelineEntry:
    name = call.step.name
    if name.startswith(RECEIVE) and call.arguments is not None and call.arguments.function.endswith("_receive"):
        return TimelineEntry(time_s=time_s, kind="wait", name=name.removeprefix(RECEIVE), status="waiting")
    return TimelineEntry(time_s=time_s, kind="step", name=name, status="running")


def _result(outcome: bytes, pools: Pools) -> object:
    """Decode a result without the classes of the application, so that a date or a dataclass stays in its JSON form."""
    stored = StepOutcome.FromString(outcome)
    if stored.HasField("message"):
        return parse_message(stored.message.type, stored.message.message, pools)
    if stored.HasField("raw"):
        return parse_message(OutcomeFields.FromString(outcome).raw_type, stored.raw, pools)
    return json.loads(stored.tagged or stored.json)
