"""Records the types that an entity class handles. All types share one position, so a copy must handle all of them."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence

from google.protobuf.message import Message

from .._concurrency._retry import retry
from ..declared._type_description_replies import described
from ..errors import Refused
from ..messaging._encoding._serialization import full_name
from ..storage import Put
from ._codec import EntityTypes
from ._model import TYPES_KEY, missing_types
from ._store import EntityStore, PartitionLost
from ._workers import KeyedEventWorker


class RecordedTypes:
    """One copy's view of the recorded types, and the types that the copy handles."""

    def __init__(self, store: EntityStore, state: type[Message], workers: Sequence[KeyedEventWorker]) -> None:
        self._store = store
        self._stored_types = [state, *(each.spec.type for each in workers if each.is_reminder)]
        self.handled = sorted({each.recorded_type for each in workers})
        self.recorded: Sequence[str] = ()
        self.registered = False

    @property
    def missing(self) -> tuple[str, ...]:
        """The recorded types that this copy does not handle."""
        return missing_types(self.recorded, self.handled)

    @property
    def unrecorded_events(self) -> tuple[str, ...]:
        """The event types that this copy handles, and that other copies may skip."""
        return tuple(each for each in missing_types(self.handled, self.recorded) if not each.startswith("reminder:"))

    async def refresh(self) -> None:
        """Read the recorded types."""
        await self._change(lambda _: None)

    async def register(self) -> None:
        """Add this copy's types, unless it lacks one. Two releases would otherwise exclude each other."""

        def add(record: EntityTypes) -> None:
            if not missing_types(record.types, self.handled):
                record.types[:] = sorted({*record.types, *self.handled})
                record.state = full_name(self._stored_types[0])
                record.files = described((), self._stored_types).files.SerializeToString()

        await self._change(add)
        self.registered = not self.missing

    async def reserve(self) -> None:
        """Add this copy's types although it lacks others. No release then holds partitions until a type is removed."""

        def add(record: EntityTypes) -> None:
            record.types[:] = sorted({*record.types, *self.handled})

        await self._change(add)

    async def remove(self, name: str, users: Sequence[str]) -> EntityTypes:
        """Remove one entry, or else all entries of a type. Raises `Refused` if it is unknown, or has `users`."""

        def drop(record: EntityTypes) -> None:
            kept = [each for each in record.types if each != name]
            if name not in record.types:
                kept = [each for each in kept if re.split("[:#]", each.removeprefix("reminder:"))[0] != name]
            if len(kept) == len(record.types):
                raise Refused(
                    f"the type {name!r} is not recorded. The recorded types are: {', '.join(kept) or 'none'}."
                )
            if users:
                raise Refused(
                    f"the copies on {', '.join(sorted(users))} still handle {name}. Replace or stop them first."
                )
            record.types[:] = kept

        return await self._change(drop)

    async def _change(self, change: Callable[[EntityTypes], None]) -> EntityTypes:
        async def attempt() -> EntityTypes:
            (stored,) = await self._store.read([TYPES_KEY])
            before, revision = (stored.body, stored.sequence) if stored else (b"", 0)
            change(record := EntityTypes.FromString(before))
            if (after := record.SerializeToString()) != before:
                await self._store.write([Put(TYPES_KEY, after, revision)])
            self.recorded = record.types
            return record

        return await retry(attempt, PartitionLost, 0.01)
