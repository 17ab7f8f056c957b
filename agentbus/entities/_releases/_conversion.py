"""Converts a stored state to the running release's version, and deletes its retired fields, when its key is used."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from google.protobuf.message import DecodeError, Message

from ...declared._class_parser import number_of
from ...declared._descriptor_compatibility import map_fields
from ...declared._field_type_changes import without_fields
from ...errors import SchemaMismatch, error_text
from ...messaging._encoding._serialization import full_name, serialize
from ...storage._declarations import Refusal
from .._codec import EntityTypes
from .._model import DAMAGED, MAX_STATE_BYTES, PARTITIONS, KeyEntry, key_of
from .._store import EntityStore
from ._declaration import EntityRelease
from ._fields import container_of

SAMPLE_KEYS = 8
"""The number of keys of each partition that are converted on trial."""
SAMPLE_READS = 64
"""The search in one partition ends after this many entries, because deleted keys leave empty ones."""


class ConversionFailed(SchemaMismatch):
    """`upgrade_state` has failed for one key, or its entry is damaged."""


def damaged(key: str) -> ConversionFailed:
    """Return the error for a key whose entry is `DAMAGED`."""
    return ConversionFailed(
        f"the stored state of key {key!r} is damaged. Restore a backup, or delete the key with `agentbus entity rm`."
    )


class StateConverter:
    """Converts the entries for one release.

    Attributes:
        version: The `KeyEntry.version` of the states that this release writes.
    """

    def __init__(self, release: EntityRelease) -> None:
        self._release = release
        self._first_version = release.version
        self._retired: frozenset[tuple[str, int]] = frozenset()
        self._undone: dict[int, int] = {}  # See `EntityRelease.undone_versions`.
        self.state = release.state
        self.version = 0

    def follow(self, record: EntityTypes) -> None:
        """Adopt the record that the release has been compared with."""
        release = self._release
        self._first_version = release.first_version(record)
        self._retired = frozenset(_retired_numbers(release, record))
        self._undone = release.undone_versions(record)
        self.version = release.version if release.version > self._first_version else 0

    def current(self, key: str, entry: KeyEntry) -> KeyEntry:
        """Return the entry from which a handler starts. Raises `ConversionFailed`."""
        if not entry.state:
            return entry
        if entry.version == self.version:
            return entry.with_state(self._without_retired(entry.state), self.version) if self._retired else entry
        if entry is DAMAGED:
            raise damaged(key)
        version = entry.version or self._first_version
        try:
            state = self._upgraded(entry.state, version)
        except Exception as error:
            raise ConversionFailed(
                f"upgrade_state cannot convert key {key!r} from version {version} to {self._release.version} "
                f"({type(error).__name__}: {error_text(error)})"
            ) from error
        return entry.with_state(state, self.version)

    def _upgraded(self, state: bytes, version: int) -> bytes:
        release = self._release
        if release.upgrade is None or version > release.version:
            raise ValueError("a newer release has written this state")
        result = release.upgrade(state, version)
        if isinstance(result, release.state):
            result = serialize(result, True)
        if not isinstance(result, bytes):
            raise TypeError(f"it returned {type(result).__name__} instead of a {full_name(release.state)} or its bytes")
        result = self._without_retired(result)
        if has_unknown_fields(release.state.FromString(result)):
            raise ValueError("its result has fields that the state lacks; copy them, or call DiscardUnknownFields()")
        if len(result) > MAX_STATE_BYTES:
            raise ValueError(f"its result exceeds {MAX_STATE_BYTES:,} bytes")
        return result

    def _without_retired(self, state: bytes) -> bytes:
        with suppress(DecodeError):  # The next step parses the state again, and reports the error.
            if self._retired and has_unknown_fields(self._release.state.FromString(state)):
                return without_fields(self._release.state.DESCRIPTOR, state, self._retired)
        return state

    async def try_sample(self, store: EntityStore) -> Refusal | None:
        """Convert some keys of each partition without storing them, and return the first failure."""
        for partition in range(PARTITIONS):
            for key, entry in (await _sample(store, partition)).items():
                try:
                    converted = self.current(key, entry)
                except ConversionFailed as error:
                    return Refusal(str(error), "Fix upgrade_state. `agentbus entity show` prints the key's state.")
                version = entry.version or self._first_version
                if self._is_misread(entry.state, version, converted.state):
                    return Refusal(
                        f"upgrade_state converts key {key!r} of version {version} as if it had version "
                        f"{self._undone[version]}, which would damage its state",
                        f"Unused keys were never converted, so return the state unchanged if `version == {version}`. "
                        "If you intend the change, make it in the next version.",
                    )
        return None

    def _is_misread(self, state: bytes, version: int, result: bytes) -> bool:
        """Return whether a rollback ignores the version, and so changes a state that is already in the target format.

        Protobuf parses the bytes of another class without an error, so such a conversion silently loses the values.
        Checking for an empty result would not detect this, because a correct conversion can also return an empty state.
        """
        if version not in self._undone:
            return False
        try:
            as_last_version = self._upgraded(state, self._undone[version])
            return self._values(as_last_version) == self._values(result) != self._values(state)
        except Exception:  # The conversion distinguishes the versions.
            return False

    def _values(self, state: bytes) -> bytes:
        """Serialize a state in a canonical form, so that equal values have equal bytes."""
        message = self.state.FromString(state)
        message.DiscardUnknownFields()
        return serialize(message, True)


async def _sample(store: EntityStore, partition: int) -> dict[str, KeyEntry]:
    """Return a partition's newest entry and its oldest ones, which are the most likely to have an unexpected form."""
    pattern = store.bucket.pattern(f"key.{partition}.*")
    stored = await store.transport.last(store.bucket.name, pattern)
    entries: dict[str, KeyEntry] = {}
    for reads in range(SAMPLE_READS):
        if stored is None or len(entries) == SAMPLE_KEYS:
            break
        key = key_of(stored.subject)
        entry, _ = await store.entries.complete(key, stored)
        if entry.state and entry is not DAMAGED:
            entries[key] = entry
        stored = await store.transport.after(store.bucket.name, pattern, stored.sequence if reads else 0)
    return entries


def has_unknown_fields(message: Message) -> bool:
    size = message.ByteSize()
    message.DiscardUnknownFields()
    return len(message.SerializePartialToString()) != size


def _retired_numbers(release: EntityRelease, record: EntityTypes) -> Iterator[tuple[str, int]]:
    """Yield each retired field as the name of its message and its number, which also covers recursive messages."""
    root = release.state.DESCRIPTOR
    for path in release.retired_fields:
        for stored in (*record.fields, *release.stored_fields(record)):
            if stored.path == path and (message := container_of(root, stored)) is not None:
                yield message.full_name, stored.numbers[-1]
        # The field may have been removed before the entity had a history. A declared field's name gives its number.
        *parents, name = path.split(".")
        if (message := _message_at(root, parents)) is not None:
            yield message.full_name, number_of(name)


def _message_at(message: Any, names: list[str]) -> Any:
    for name in names:
        if message is None or (field := message.fields_by_name.get(name)) is None:
            return None
        message = (map_fields(field) or [field])[-1].message_type
    return message
