"""Compares an entity class with the record in its bucket, and adds the class to that record. Does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

from google.protobuf.message import Message

from ..._support._subjects import ALL
from ...declared._field_lists import fields_of
from ...declared._type_description_replies import described
from ...messaging._encoding._serialization import full_name
from ...storage._declarations import (
    Declaration,
    History,
    Reader,
    Refusal,
    decode_history,
    encode_history,
    with_started,
)
from .._codec import EntityField, EntityMethod, EntityTypes
from .._type_entries import KEPT, KEYS, REMINDER, STATE, is_fence, missing_types, type_of
from ._cutovers import predecessors
from ._fields import described_fields, differences, digest_of, merged, message_changes, narrowed
from ._keys import KeyFunction, key_name, keys_differ

LISTED_FIELDS = 5


@dataclass(frozen=True, kw_only=True)
class EntityRelease:
    """What one release declares. `Entity` describes the options.

    Attributes:
        upgrade: The method `upgrade_state`, if the class has one.
        former_fields, former_functions: The two kinds of `former_keys`, as pairs of a type's name and a field's name,
            and by a type's name and the function's `key_digest`.
    """

    state: type[Message]
    reminders: Sequence[type[Message]]
    events: Sequence[type[Message]]
    methods: Sequence[EntityMethod]
    version: int
    upgrade: Callable[[bytes, int], object] | None
    retired_fields: tuple[str, ...]
    former_fields: frozenset[tuple[str, str]]
    former_functions: Mapping[tuple[str, bytes], KeyFunction]
    start_from: str

    @cached_property
    def entries(self) -> list[str]:
        """The entries of the events and reminders."""
        return sorted(
            {*(each.entry for each in self.methods), *(REMINDER + full_name(each) for each in self.reminders)}
        )

    @cached_property
    def _fields(self) -> list[EntityField]:
        return fields_of(self.state.DESCRIPTOR)

    @cached_property
    def _declaration(self) -> Declaration:
        return _declaration(self.version, self.entries, self._fields)

    def first_version(self, record: EntityTypes) -> int:
        """Return the version of the states that are stored without one."""
        # A class without a converter may have used `state_version` for its own purposes before it had a history.
        return record.first_version or (1 if record.state and self.upgrade else self.version)

    def _history(self, record: EntityTypes) -> History:
        """Return the history of a record. For a record that was stored without one, its types give a declaration."""
        if record.history or not record.state:
            return decode_history(record.history)
        return (_declaration(self.first_version(record), record.types, described_fields(record.files, record.state)),)

    def converts(self, record: EntityTypes) -> bool:
        """Return whether this release raises the recorded version."""
        return any(last.version < self.version for last in self._history(record)[-1:])

    def undone_versions(self, record: EntityTypes) -> dict[int, int]:
        """Find the earlier versions whose fields this release restores, and map each to the last recorded version."""
        history = self._history(record)
        fields = self._declaration.fields
        if not history or history[-1].fields == fields:
            return {}
        last = history[-1].version
        return {each.version: last for each in history if each.fields == fields and each.version < last}

    def changes(self, record: EntityTypes) -> bool:
        """Return whether recording this release would affect other releases."""
        if not record.state:
            return bool(self.start_from)  # If the node fails to start, the replaced agent continues.
        adds = any(each not in record.types for each in self.handled(record))
        return self._retires(record) or adds or not self.has_started(record) or self._changes_events(record)

    def _changes_events(self, record: EntityTypes) -> bool:
        """Return whether a class may misread the events of the last recorded release."""
        known = (each for each in self.events if full_name(each) in record.events)
        return any(any(message_changes(record.events[full_name(each)].fields, each.DESCRIPTOR)) for each in known)

    def has_started(self, record: EntityTypes) -> bool:
        """Return whether this release has run before."""
        return self._declaration in self._history(record)

    def is_reversible(self, record: EntityTypes) -> bool:
        """Return whether the previous release could return unchanged and with all its data, at most after `rm-type`."""
        fences = [each for each in self.handled(record) if each.startswith((STATE, KEYS))]
        return bool(record.state) and not self._retires(record) and all(each in record.types for each in fences)

    def _retires(self, record: EntityTypes) -> bool:
        return any(each.path in self.retired_fields and not each.retired for each in record.fields)

    def handled(self, record: EntityTypes) -> list[str]:
        """Return the entries of a copy that has passed the comparison with a record, including the fences."""
        fences = {each for each in record.types if each.startswith((STATE, KEYS))}
        if self.version > self.first_version(record):
            fences.add(f"{STATE}{self.version}")
        if self._widens(record):
            fences.add(f"{STATE}{self.version}.{sum(each.startswith(STATE) for each in fences) + 1}")
        if any(self._changed_keys(record.methods)):
            fences.add(f"{KEYS}{sum(each.startswith(KEYS) for each in fences) + 2}")
        return sorted({*self.entries, *fences})

    def _widens(self, record: EntityTypes) -> bool:
        """Return whether this release is the first to store values that older copies would truncate."""
        if self.converts(record) or self._declaration in self._history(record):
            return False
        return any(narrowed(self._fields, [each for each in record.fields if not each.inherited]))

    # -- comparing -------------------------------------------------------------------------------------------------

    def refusal(self, record: EntityTypes, settled: int) -> Refusal | None:
        """Return why this release must not use the stored state, or None. `settled` is a `settled_position`."""
        stored = next((each.version for each in self._history(record)[-1:]), self.version)
        if stored > self.version or (stored < self.version and not self.upgrade):
            return self._other_version(stored)
        if self.version > (first := self.first_version(record)) and not self.upgrade:
            return Refusal(f"unused keys may still have a state of version {first}", "Keep the method upgrade_state.")
        if found := [refusal for field, refusal in self._differences(record) if not field.inherited]:
            return Refusal(
                ", and ".join(each.cause for each in found[:LISTED_FIELDS]),
                f"{found[0].remedy} To convert the stored states instead, write `state_version = {self.version + 1}` "
                "and upgrade_state(self, state, version).",
            )
        return next(self._key_refusals(record, settled), None)

    def _other_version(self, stored: int) -> Refusal:
        cause = f"the stored state is of version {stored}, and the class has state_version = {self.version}"
        if stored < self.version:
            return Refusal(
                cause, "Write upgrade_state(self, state, version), which returns the state in its new format."
            )
        return Refusal(
            cause,
            f"Run a release with state_version = {stored}. To return to the earlier format, set state_version = "
            f"{stored + 1}, and convert the state back in upgrade_state. Unused keys may still have any earlier "
            "version, so upgrade_state must check its `version` argument and handle each of them.",
        )

    def warnings(self, record: EntityTypes) -> list[Refusal]:
        """Return the differences from fields that were stored without a history, which may be a rollback."""
        found = [refusal for field, refusal in self._differences(record) if field.inherited]
        if record.state and not record.history and self.first_version(record) > 1:
            cause = f"the class has no upgrade_state, so the stored states count as version {self.version}"
            found.append(Refusal(cause, "To convert them, write upgrade_state, and increase state_version again."))
        return found

    def stored_fields(self, record: EntityTypes) -> list[EntityField]:
        """Return the fields that a state of this release's version may contain."""
        if self.converts(record):
            return []
        known = {tuple(each.numbers) for each in record.fields}
        inherited = [each for each in described_fields(record.files, record.state) if tuple(each.numbers) not in known]
        for field in inherited:
            field.inherited = True
        return [*record.fields, *inherited]

    def _differences(self, record: EntityTypes) -> Iterable[tuple[EntityField, Refusal]]:
        if self._declaration in self._history(record):  # a restart or a rollback
            return narrowed(record.fields, self._fields)
        return differences(self.stored_fields(record), self.state.DESCRIPTOR, self.retired_fields)

    def _changed_keys(self, earlier: Sequence[EntityMethod]) -> Iterator[tuple[EntityMethod, EntityMethod]]:
        """Yield the earlier methods whose events have another key in this release, each with its successor."""
        for reader in dict.fromkeys(_reader(each.entry) for each in self.methods):
            current = [each for each in self.methods if _reader(each.entry).overlaps(reader)]
            rivals = [each for each in earlier if _reader(each.entry).overlaps(reader)]
            for index, old in predecessors(rivals, current).items():
                if keys_differ(old, current[index]):
                    yield old, current[index]

    def _key_refusals(self, record: EntityTypes, settled: int) -> Iterator[Refusal]:
        changes = list(self._changed_keys(record.methods))
        for methods in record.active_methods, *(each.methods for each in record.cutovers if each.sequence > settled):
            # Events from before a cutover may still wait. A field can be read without the class, but not a function.
            changes += [pair for pair in self._changed_keys(methods) if not pair[0].key_path]
        replaced = {method.key_digest for each in record.cutovers for method in each.methods}
        for old, new in changes:
            kind = type_of(old.entry)
            # The results of an unchanged function can change, as with `to_dict`. It is then its own former key. If its
            # results are those of an earlier key, however, a rollback has left `former_keys` outdated.
            is_own_former = (kind, new.key_digest) in self.former_functions and new.key_digest not in replaced
            if is_own_former and not old.key_path and not new.key_path:
                continue
            if (kind, key_name(old)) not in self.former_fields and (kind, old.key_digest) not in self.former_functions:
                former = repr(key_name(old)) if old.key_path else "THE_EARLIER_FUNCTION"
                yield Refusal(
                    f"the method {new.name} has a different key= for {kind} than the recorded release",
                    f"Restore key={former}, or write `former_keys = {{{kind.rpartition('.')[2]}: {former}}}` in the "
                    "class. Later events then use the new key, and the existing states stay under their old keys.",
                )

    # -- recording -------------------------------------------------------------------------------------------------

    def add_to(self, record: EntityTypes) -> None:
        """Record that this release has started. It must handle all recorded types, and have no `refusal`."""
        history = self._history(record)
        rollback = self._declaration in history
        fields = merged(self.stored_fields(record), self._fields, self.retired_fields, rollback=rollback)
        kept = [each for each in record.methods if each.kept and missing_types([each.entry], self.entries)]
        added = missing_types(self.entries, record.types) if record.state else ()
        changed = EntityTypes(
            unused=sorted({*record.unused, *added}),
            types=sorted({*self.handled(record), *(KEPT + each.entry for each in kept)}),
            state=full_name(self.state),
            files=described((), [self.state, *self.reminders]).files.SerializeToString(),
            history=encode_history(with_started(history, self._declaration)),
            first_version=self.first_version(record),
            fields=fields,
            methods=[*self.methods, *kept],
        )
        for name in "types", "fields", "methods", "unused":
            record.ClearField(name)
        record.MergeFrom(changed)


def _reader(entry: str) -> Reader:
    _, has_topic, topic = entry.partition(":")
    return Reader(entry) if entry.startswith(REMINDER) else Reader(type_of(entry), topic if has_topic else ALL)


def _declaration(version: int, entries: Iterable[str], fields: Sequence[EntityField]) -> Declaration:
    readers = tuple(_reader(each) for each in sorted(entries) if not is_fence(each))
    return Declaration(kind="entity", version=version, readers=readers, fields=digest_of(fields))
