"""Removes a recorded type without silently discarding its waiting events."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from math import inf
from shlex import quote

from ..._support._subjects import Subjects, type_token
from ...errors import Refused
from ...messaging._durable._burial import RETURNED
from ...transports._current_reads import read_current
from ...transports._interface import Transport
from .._codec import EntityCopy, EntityMethod, EntityPartition, EntityTypes, RemoveEntityType
from .._placement import RunningCopy
from .._type_entries import KEPT, KEYS, STATE, is_event, missing_types, patterns_of, receives, type_of
from ._cutovers import settled_position
from ._keys import has_recorded_key

MAX_SUBJECTS = 32
"""If more topics than this lose their method, all unhandled events of the removed entry count as waiting."""


def _same_type(entry: str, handled: Collection[str]) -> list[str]:
    return [each for each in handled if is_event(each) and type_of(each) == type_of(entry)]


def is_second_method(entry: str, handled: Collection[str]) -> bool:
    """Return whether one of the `handled` entries still receives the events of a removed entry."""
    return "#" in entry and bool(_same_type(entry, handled))


@dataclass(frozen=True, slots=True)
class TypeRemoval:
    """One request to remove a type from the record of `entity`."""

    entity: str
    subjects: Subjects
    request: RemoveEntityType

    @property
    def name(self) -> str:
        return self.request.type

    def _command(self, option: str) -> str:
        return self.subjects.command(f"entity rm-type {self.entity} {quote(self.name)} {option}")

    def entries(self, record: EntityTypes) -> list[str]:
        """Return the named entry, or else all entries of the named type. Raises `Refused`."""
        found = [each for each in record.types if self.name in (each, each.removeprefix(KEPT))]
        found = found or [each for each in record.types if type_of(each) == self.name]
        # A deployment script may remove a type that the rollback has already removed.
        if any(self.name in (each, type_of(each)) for each in record.unused):
            return found
        if not found:
            listed = ", ".join(record.types) or "none"
            raise Refused(f"the type {self.name!r} is not recorded. The recorded types are: {listed}.")
        if any(each.startswith((STATE, KEYS)) for each in found):
            raise Refused(
                f"{self.name} cannot be removed, because older releases would misread the states or the keys. To undo "
                "the change, deploy a release with a higher state_version, or with former_keys."
            )
        if any(each.startswith(KEPT) for each in found) and not (self.request.discard or self.request.keep):
            raise Refused(
                f"the events of {self.name} become dead letters. To skip them, run `{self._command('--discard')}`."
            )
        return found

    def check_copies(self, record: EntityTypes, copies: Sequence[RunningCopy | EntityCopy]) -> None:
        """Raise `Refused` if any copy handles the type, even an idle one."""
        entries = tuple(each for each in self.entries(record) if not each.startswith(KEPT))
        if users := sorted({each.node for each in copies if missing_types(entries, each.types) != entries}):
            raise Refused(f"the copies on {', '.join(users)} still handle {self.name}. Replace or stop them first.")

    async def check_events(
        self,
        transport: Transport,
        log: str,
        record: EntityTypes,
        partitions: Sequence[EntityPartition],
        handled: Collection[str],
    ) -> None:
        """Raise `Refused` if an event would be lost or repeated. `handled` has the entries of the running release."""
        settled = settled_position(partitions)
        keyed = {each.entry for each in record.active_methods if has_recorded_key(each)}
        entries = self.entries(record)
        if not self.request.keep:
            entries = [each.removeprefix(KEPT) for each in entries]
        for entry in filter(is_event, entries):
            remaining = _same_type(entry, handled)
            shares_events = is_second_method(entry, handled)
            if self.request.discard:
                continue
            if self.request.keep and shares_events:
                raise self._shared_events(entry)
            first = await self._first_event(transport, log, entry, settled, () if shares_events else remaining)
            if first < inf and not self.request.keep:
                raise self._shared_events(entry) if shares_events else self._waiting(entry, first)
            if entry not in keyed and any(first <= each.position and entry in each.types for each in partitions):
                raise Refused(
                    f"only some keys have handled the events of {entry} from sequence number {first} on, and only the "
                    f"removed method can compute their keys. {self._finish_first()}"
                )

    def _waiting(self, entry: str, first: float) -> Refused:
        return Refused(
            f"events of {entry} are waiting, from sequence number {first} on. Run `{self._command('--keep')}` to turn "
            "the waiting and later events into dead letters until a release handles them again, or pass --discard to "
            "skip them."
        )

    def _shared_events(self, entry: str) -> Refused:
        return Refused(
            f"--keep cannot save the waiting events of {entry}, because a retried dead letter would also run the "
            f"remaining method again. {self._finish_first()}"
        )

    def _finish_first(self) -> str:
        return (
            "Pause their publishers, run the release that handles them until it has no backlog, and then remove the "
            f"type. To skip the events instead, run `{self._command('--discard')}`."
        )

    async def _first_event(
        self, transport: Transport, log: str, entry: str, settled: int, remaining: Collection[str]
    ) -> float:
        """Return the first sequence number after `settled` that none of the `remaining` entries receives."""
        patterns = list(patterns_of(entry, self.subjects))
        if remaining:
            stored = [subject for pattern in patterns for subject in await transport.subjects(log, pattern)]
            orphaned = [each for each in stored if not any(receives(one, each, self.subjects) for one in remaining)]
            patterns = orphaned if len(orphaned) <= MAX_SUBJECTS else patterns
        else:
            patterns += self.subjects.durables(RETURNED, f"{self.entity}--{type_token(type_of(entry))}")
        first = inf
        for pattern, newest in zip(patterns, (await read_current(transport, log, patterns)).messages, strict=True):
            if newest is not None and newest.sequence > settled:
                first = min(first, (await transport.after(log, pattern, settled) or newest).sequence)
        return first

    def apply(self, record: EntityTypes, waits_until_s: float = 0.0) -> None:
        """Remove the entries from a record. See `EntityMethod.waits_until_s`."""
        removed = self.entries(record)
        events = list({entry: None for each in removed if is_event(entry := each.removeprefix(KEPT))})
        keep = self.request.keep
        record.types[:] = sorted({*record.types} - {*removed} | {KEPT + each for each in events if keep})
        for methods in record.methods, record.active_methods:
            known = {each.entry for each in methods}
            methods.extend(EntityMethod(entry=each) for each in events if keep and each not in known)
        for methods in record.methods, record.active_methods, *(each.methods for each in record.cutovers):
            for method in methods:
                if method.entry in events:
                    method.kept = keep
                    method.waits_until_s = waits_until_s
