"""Tests the key functions of a starting release on real events.

The earlier keys come from the samples that `_key_samples` has noted. If a function replaces a field, they are read from
the events themselves.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from itertools import product

from .._support._subjects import Subjects
from ..errors import SchemaMismatch
from ..messaging._encoding._inbound_message import Inbound
from ..messaging._sites._site_streams import ContentPending
from ..storage._declarations import Refusal
from ..transports._interface import StoredMessage
from ._codec import EntityKeySample, EntityMethod, EntityPartition, EntityTypes
from ._events import EventDecoder
from ._key_samples import key_checksum
from ._model import NO_KEY, PARTITIONS, TYPES_KEY, record_key
from ._releases._cutovers import cutover_after, predecessors, settled_position
from ._releases._keys import key_name, keys_differ, recorded_key
from ._store import EntityStore
from ._type_entries import patterns_of, type_of
from ._workers import KeyedEventWorker, message_key

FIELD_SAMPLES = 32
"""A function that replaces a field is tested on this many of the oldest events, and as many waiting events."""


class KeyCheck:
    """Compares the keys of one release with those of the recorded release."""

    def __init__(
        self, store: EntityStore, decoder: EventDecoder, subjects: Subjects, workers: Sequence[KeyedEventWorker]
    ) -> None:
        self._store = store
        self._decoder = decoder
        self._subjects = subjects
        self._methods = [each for each in workers if not each.is_reminder]

    async def refusal(self) -> Refusal | None:
        """Return a refusal if a method finds other keys than the method that it is taken for."""
        if not self._methods:
            return None
        types, *records = await self._store.read([TYPES_KEY, *map(record_key, range(PARTITIONS))])
        record = EntityTypes.FromString(types.body if types else b"")
        partitions = [EntityPartition.FromString(each.body) for each in records if each]
        return await self._changed_function(record, partitions) or await self._replaced_field(record, partitions)

    async def _changed_function(self, record: EntityTypes, partitions: Sequence[EntityPartition]) -> Refusal | None:
        digests = {each.method.key_digest for each in self._methods}
        noted = {sample.sequence: sample for each in partitions for sample in each.key_samples}
        samples = [noted[each] for each in sorted(noted) if any(key.function in digests for key in noted[each].keys)]
        for sample, inbound in zip(samples, await asyncio.gather(*map(self._event_of, samples)), strict=True):
            # No newer samples displace those of a function that a field has replaced.
            is_outdated = cutover_after(record.cutovers, sample.sequence, sample.time_s) is not None
            tested = [each for each in self._methods if not (is_outdated and each.method.key_path)]
            if inbound is not None and (worker := _changed_method(sample, inbound, tested)):
                return _refusal(worker, sample.sequence, "THE_EARLIER_FUNCTION")
        return None

    async def _event_of(self, sample: EntityKeySample) -> Inbound | None:
        """Return a sample's event, or None if the log has dropped or replaced it."""
        stored = await self._store.transport.after(self._store.streams.log, sample.subject, sample.sequence - 1)
        if stored is None or (stored.sequence, stored.time_s) != (sample.sequence, sample.time_s):
            return None
        return await self._decoded(stored)

    async def _decoded(self, stored: StoredMessage) -> Inbound | None:
        try:
            return (await self._decoder.decode(stored)).inbound
        except ContentPending:
            return None

    async def _replaced_field(self, record: EntityTypes, partitions: Sequence[EntityPartition]) -> Refusal | None:
        for kind in dict.fromkeys(type_of(each.recorded_type) for each in self._methods):
            workers = [each for each in self._methods if type_of(each.recorded_type) == kind]
            earlier = [each for each in record.methods if type_of(each.entry) == kind]
            for index, old in predecessors(earlier, [each.method for each in workers]).items():
                worker = workers[index]
                if not old.key_path or worker.method.key_path or keys_differ(old, worker.method):
                    continue
                async for sequence, inbound in self._events_of(old, {0, settled_position(partitions)}):
                    with suppress(SchemaMismatch):  # The event had no usable key.
                        if key_checksum(recorded_key(old, inbound)) != _checksum(worker, inbound):
                            return _refusal(worker, sequence, repr(key_name(old)))
        return None

    async def _events_of(self, method: EntityMethod, starts: set[int]) -> AsyncIterator[tuple[int, Inbound]]:
        for pattern, start in product(patterns_of(method.entry, self._subjects), sorted(starts)):
            after = start
            for _ in range(FIELD_SAMPLES):
                if (stored := await self._store.transport.after(self._store.streams.log, pattern, after)) is None:
                    break
                after = stored.sequence
                if (inbound := await self._decoded(stored)) is not None:
                    yield after, inbound


def _refusal(worker: KeyedEventWorker, sequence: int, former: str) -> Refusal:
    kind = worker.spec.type.DESCRIPTOR
    return Refusal(
        f"the method {worker.spec.name} finds another key in a stored {kind.full_name} event (sequence number "
        f"{sequence} in the log) than the recorded release found",
        f"Restore key=, or write `former_keys = {{{kind.name}: {former}}}` in the class. If the method has had several "
        "keys, list all of them in a tuple, oldest first. A key function must return the same key in every process.",
    )


def _changed_method(
    sample: EntityKeySample, inbound: Inbound, methods: Sequence[KeyedEventWorker]
) -> KeyedEventWorker | None:
    kind = inbound.frame.type
    receivers = [
        each for each in methods if each.spec.type.DESCRIPTOR.full_name == kind and each.accepts(sample.subject)
    ]
    for digest in dict.fromkeys(each.function for each in sample.keys):
        noted = {each.checksum for each in sample.keys if each.function == digest}
        found = {_checksum(each, inbound): each for each in receivers if each.method.key_digest == digest}
        # Several methods can have the same digest. A further or a missing key alone is an added or a removed method.
        if noted - found.keys() and (new := [worker for checksum, worker in found.items() if checksum not in noted]):
            return new[0]
    return None


def _checksum(worker: KeyedEventWorker, inbound: Inbound) -> int:
    assert worker.spec.key is not None
    try:
        return key_checksum(message_key(worker.spec, worker.spec.key, inbound))
    except SchemaMismatch:
        return key_checksum(NO_KEY)
