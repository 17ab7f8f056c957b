"""Reads and replaces what an agent with one key has stored, while no copy holds its partition.

The keys ``NAME.0`` and ``NAME.1`` are the slots of `Checkpoints`, in which agentbus 0.5.0 saved the state. An agent
that has run leaves a `moved_head` in both slots. This prevents other programs from saving a state that the agent would
ignore.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from hashlib import sha256
from typing import NamedTuple

from ...errors import CheckpointInvalid
from ...storage import Bucket, Delete, Put
from ...storage._bucket_stream import BucketStream
from ...storage._pending_write import PendingWrite
from ...storage.checkpoints._codec import Head, decode_position, moved_head, read_head, slot_contents
from ...storage.checkpoints._kept_checkpoints import Saved, read_state
from ...storage.checkpoints._positions import Progress, StreamPosition
from ...transports._current_reads import read_current
from ...transports._interface import StoredMessage
from .._call_records import SECRET_KEY
from .._chunks import MAX_CHANGES, ChunkedCommit
from .._codec import EntityPartition, EntityTypes, FormerProgress
from .._entry_reader import EntryReader
from .._machine import Partition
from .._model import ABSENT, DAMAGED, ONE_KEY, TYPES_KEY, KeyEntry, entry_key, one_key_prefix, partition_of, record_key

NUMBER = partition_of(ONE_KEY)
BATCH_BYTES = 1 << 20
"""The size of the batches in which a large state is stored. Even a slow connection transfers one in time."""
_DAMAGE_REMEDY = "To replace damaged data, restore a backup, or run `agentbus checkpoint restore`."


class AgentRecords(NamedTuple):
    """The last writes of an agent's record of types, of its partition's record, and of the two slots."""

    types_message: StoredMessage | None
    partition_message: StoredMessage | None
    slots: Sequence[StoredMessage | None]

    @property
    def types(self) -> EntityTypes:
        return EntityTypes.FromString(self.types_message.body if self.types_message else b"")

    @property
    def partition(self) -> EntityPartition:
        return EntityPartition.FromString(self.partition_message.body if self.partition_message else b"")

    @property
    def has_run(self) -> bool:
        """Whether the state is stored in the form of an entity."""
        return bool(self.types_message and self.types_message.body)

    @property
    def saved_slots(self) -> dict[int, StoredMessage]:
        """The slots that hold a checkpoint, which may be damaged."""
        slots = enumerate(self.slots)
        return {index: each for index, each in slots if each and each.body and not slot_contents(each.body)[0]}

    @property
    def heads(self) -> list[tuple[int, Head]]:
        """The readable heads with the indices of their slots, newest first."""
        heads: list[tuple[int, Head]] = []
        for index, slot in self.saved_slots.items():
            with suppress(CheckpointInvalid):
                heads.append((index, read_head(slot.body, "")))
        return sorted(heads, key=lambda each: each[1].number, reverse=True)

    @property
    def written_s(self) -> float:
        """The broker's time of the last commit or save, or 0."""
        written = [self.partition_message] if self.has_run else self.saved_slots.values()
        return max((each.time_s for each in written if each), default=0.0)


class StoredState:
    """The keys of one agent. `bucket` has no prefix. All methods raise the errors of the bucket."""

    def __init__(self, bucket: BucketStream, agent: str) -> None:
        self._bucket = bucket
        self._agent = agent
        self._prefix = one_key_prefix(agent)
        self._entries = EntryReader(lambda keys: self._read([self._prefix + key for key in keys]))

    async def _read(self, keys: Sequence[str]) -> Sequence[StoredMessage | None]:
        subjects = [self._bucket.subject(key) for key in keys]
        return (await read_current(self._bucket.transport, self._bucket.name, subjects)).messages

    async def _write(self, changes: Sequence[Put | Delete]) -> tuple[int, ...]:
        return await PendingWrite(self._bucket, changes).send()

    def _revision(self, message: StoredMessage | None) -> int:
        return self._bucket.revisions.of(message.sequence) if message else 0

    async def records(self) -> AgentRecords:
        """Read the records."""
        slots = [f"{self._agent}.{index}" for index in range(2)]
        types, partition, *found = await self._read(
            [self._prefix + TYPES_KEY, self._prefix + record_key(NUMBER), *slots]
        )
        return AgentRecords(types, partition, found)

    # -- reading the state -----------------------------------------------------------------------------------------

    async def from_slots(self, records: AgentRecords) -> Saved | None:
        """Return the newest intact checkpoint in the slots, or None if they are empty. Raises `CheckpointInvalid`."""
        reasons: list[str] = []
        for index in dict.fromkeys([*(index for index, _ in records.heads), *records.saved_slots]):
            what = f"checkpoint {self._agent!r} in slot {index}"
            try:
                head = read_head(records.saved_slots[index].body, what)
                return Saved(head, await read_state(self._bucket, f"{self._agent}.{index}", head, what))
            except CheckpointInvalid as error:
                reasons.append(str(error))
        if reasons:
            text = f"no checkpoint of {self._agent!r} can be used: {'; '.join(reasons)}"
            raise CheckpointInvalid(f"{text}. {_DAMAGE_REMEDY}", reasons=reasons)
        return None

    async def committed(self, records: AgentRecords | None = None) -> Saved | None:
        """Return the committed state with its position, or None if there is none. Raises `CheckpointInvalid`."""
        records = records or await self.records()
        entry = await self._entries.read(ONE_KEY)
        if entry is DAMAGED:
            reason = f"the stored state of {self._agent!r} is damaged"
            raise CheckpointInvalid(f"{reason}. {_DAMAGE_REMEDY}", reasons=[reason])
        if entry == ABSENT:
            return None
        positions: dict[str, StreamPosition] = {}
        for each in FormerProgress.FromString(records.types.former).handlers:
            positions[each.name] = decode_position(each.events)
            positions[letters_name(each.name)] = decode_position(each.letters)
        head = Head(
            number=records.partition_message.sequence if records.partition_message else 0,
            version=entry.version or records.types.first_version,
            length=len(entry.state),
            digest=sha256(entry.state).digest(),
            chunks=0,
            progress=Progress(0, positions),
            partition=with_position(EntityPartition(is_only=True), records.partition).SerializeToString(),
        )
        return Saved(head, entry.state)

    async def pages(self, bucket: Bucket) -> dict[str, bytes]:
        """Return the pages of replay windows, by name."""
        entries = await bucket.entries(self.page_key("*"))
        return {each.key.rpartition(".")[2]: each.value for each in entries}

    def page_key(self, name: str) -> str:
        """Return the key of a page of replay windows."""
        return f"{self._prefix}seen.{NUMBER}.{name}"

    # -- writing ---------------------------------------------------------------------------------------------------

    async def replace(
        self,
        before: AgentRecords,
        entry: KeyEntry,
        partition: EntityPartition,
        types: EntityTypes,
        changes: Sequence[Put | Delete] = (),
    ) -> None:
        """Store a state with its records atomically. Raises `Conflict` if any record differs from `before`."""
        key = self._prefix + record_key(NUMBER)
        revision = self._revision(before.partition_message)
        stored = before.partition
        plan = Partition(NUMBER, loose=dict(stored.loose))
        plan.set_entry_chunks(ONE_KEY, (await self._entries.complete_key(ONE_KEY))[1])
        commit = ChunkedCommit(self._bucket.transport.max_payload)
        commit.add_partition(plan)
        value = commit.encode_entry(plan, ONE_KEY, entry)
        commit.changes += [Put(entry_key(ONE_KEY), value)] if entry.size else []
        commit.finish()
        rest = [*changes, *self._moved_heads(before)]
        rest.append(Put(self._prefix + TYPES_KEY, types.SerializeToString(), self._revision(before.types_message)))
        while batch := commit.take_ahead(BATCH_BYTES):
            stored.MergeFromString(commit.records_ahead({plan: b""})[plan])
            written = await self._write([*map(self._prefixed, batch), Put(key, stored.SerializeToString(), revision)])
            revision = written[-1]
        partition.ClearField("loose")
        partition.loose.update(plan.loose)
        record = Put(key, partition.SerializeToString(), revision)
        await self._write([*map(self._prefixed, commit.changes), *rest, record])

    def _prefixed(self, change: Put | Delete) -> Put | Delete:
        key = self._prefix + change.key
        return Delete(key) if isinstance(change, Delete) else Put(key, change.value)

    def _moved_heads(self, before: AgentRecords) -> list[Put]:
        return [
            Put(
                f"{self._agent}.{index}", moved_head(slot_contents(slot.body if slot else b"")[1]), self._revision(slot)
            )
            for index, slot in enumerate(before.slots)
        ]

    async def clear_slots(self, records: AgentRecords) -> None:
        """Delete everything in the slots except a `moved_head`, which lists the old chunks until they are deleted."""
        for index, slot in enumerate(records.slots):
            is_moved, chunks = slot_contents(slot.body if slot else b"")
            key = f"{self._agent}.{index}"
            for start in range(0, chunks, MAX_CHANGES):
                await self._write([Delete(f"{key}.{at}") for at in range(chunks)[start : start + MAX_CHANGES]])
            if chunks or not is_moved:
                await self._write([Put(key, moved_head(), self._revision(slot))])

    async def delete(self, bucket: Bucket) -> None:
        """Delete the state, the position and the receipts. The first write ends the term of a running copy."""
        keys = {self._prefix + each: None for each in (record_key(NUMBER), TYPES_KEY, entry_key(ONE_KEY))}
        keys |= dict.fromkeys(await bucket.keys(f"{self._prefix}>"))
        keys.pop(self._prefix + SECRET_KEY, None)  # It can be created only once.
        changes = list(map(Delete, keys))
        for start in range(0, len(changes), MAX_CHANGES):
            await self._write(changes[start : start + MAX_CHANGES])


def letters_name(name: str) -> str:
    """Return the name of a former handler's position in the retried dead letters."""
    consumer, separator, number = name.partition("#")
    return f"{consumer}--returned{separator}{number}"


def with_position(record: EntityPartition, source: EntityPartition) -> EntityPartition:
    """Copy the position and the unfinished events from `source` to `record`, and return `record`."""
    record.position = source.position
    record.position_s = source.position_s
    record.oldest = source.oldest
    record.oldest_s = source.oldest_s
    record.restores[:] = source.restores
    record.ClearField("open")
    record.open.extend(source.open)
    return record
