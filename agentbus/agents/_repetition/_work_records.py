"""All records of one piece of work outside a durable turn, and the rules that concern them together. Does no I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from ._model import HOOK_PATH, HOOK_UNDO, CallRecord, HookProgress, Period, RecordedCall, Resolution, Route

LONGEST_PERIOD_S = 86400.0


@dataclass(slots=True, eq=False)
class WorkRecords:
    """The records by their paths. `WorkCalls` in calls.proto describes the other attributes."""

    records: dict[str, CallRecord] = field(default_factory=dict[str, CallRecord])
    is_stopped: bool = False
    decision: str = ""
    forced_s: float = 0.0
    unverified_writer: str = ""
    former_letter: bytes | None = None

    def calls(self) -> Iterator[RecordedCall]:
        """Yield the calls of all records."""
        return (call for record in tuple(self.records.values()) for call in record.calls)

    @property
    def generation(self) -> int:
        """How often an operator has declared the work to be new."""
        return sum(record.generation for record in self.records.values())

    @property
    def is_undone(self) -> bool:
        return any(record.undo for record in self.records.values())

    @property
    def hook(self) -> HookProgress | None:
        """Set if the work has failed for the last time, and its `@on_final_failure` hook has started."""
        return record.hook if (record := self.records.get(HOOK_PATH)) else None

    @property
    def is_undone_by_hook(self) -> bool:
        """Whether a hook has had an effect. A hook that has not ended may have had one."""
        if self.hook is not None and not self.hook.has_ended:
            return True
        return HOOK_PATH in self.records and self.records[HOOK_PATH].undo == HOOK_UNDO

    def listed(self) -> WorkRecords:
        """Return the records with which a retry of the failed work starts."""
        if self.hook is None:
            return self
        is_undone = self.is_undone_by_hook
        record = replace(self.records[HOOK_PATH], hook=None, undo=HOOK_UNDO if is_undone else "")
        return replace(self, records=self.records | {HOOK_PATH: record}, is_stopped=self.is_stopped or is_undone)

    @property
    def is_empty(self) -> bool:
        has_facts = self.is_stopped or self.is_undone or self.generation or self.former_letter is not None
        return not (has_facts or self.hook or any(self.calls()))

    def resolve(self, resolution: Resolution) -> None:
        """Apply an operator's decision. The parts of the work share their origin, so they all become new together."""
        generation = self.generation
        for record in self.records.values():
            record.resolve(resolution)
        if self.generation != generation:
            self.records = {"": CallRecord("", generation=generation + 1)}
        if self.unverified_writer and resolution is Resolution.NEW:
            for call in self.calls():
                call.reply = call.refusal = None
        self.unverified_writer = ""

    def distrust(self, writer: str, now_s: float) -> None:
        """Keep the record of an agent with another name from choosing what this agent receives or sends.

        A mere list of calls can only stop the work or skip its events. Any agent that takes the work can do that too.
        """
        if self.generation or self.hook or any(call.has_answer or call.resolution for call in self.calls()):
            self.unverified_writer = writer
        self.forced_s = 0.0
        for call in self.calls():
            end_s = min(now_s, call.period.end_s)
            call.period = Period(max(end_s - LONGEST_PERIOD_S, call.period.start_s), end_s)
            call.answered_s = min(now_s, call.answered_s)

    def distrust_hook(self, failure: bytes) -> None:
        """Keep an unverified record from choosing a hook's error and replies, or from skipping that hook."""
        if (record := self.records.get(HOOK_PATH)) is not None:
            record.hook = record.hook and HookProgress(failure, record.hook.attempts)
            for call in record.calls:
                call.reply = call.refusal = call.resolution = None

    def includes(self, other: WorkRecords) -> bool:
        """Return whether these records have all calls with effects that `other` has, and also its undo."""
        if other.hook is not None and self.hook is None:  # The other attempt has given the work up.
            return False
        is_alike = self.generation == other.generation and (self.is_undone or not other.is_undone)
        return is_alike and not other._effects() - self._effects()

    def _effects(self) -> Counter[tuple[str, Route, bytes]]:
        return Counter(
            (path, call.route, call.payload)
            for path, record in tuple(self.records.items())
            for call in record.calls
            if call.has_effect and not call.route.id
        )
