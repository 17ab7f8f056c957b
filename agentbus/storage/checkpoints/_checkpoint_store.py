"""Saves named states atomically, and loads the newest intact one.

The last `keep` checkpoints of a name are stored in slots that are written in rotation, so a save never overwrites the
newest checkpoint.

Invariants: a checkpoint is one atomic commit. The slot to be written must be unchanged since this writer last read it.
Of two writers of one name, the one that did not load last therefore gets `Conflict` on every save until it loads again.
A save whose outcome is unknown is finished before the next one. If the broker is restored from a backup, a writer that
finds only its own and older checkpoints goes on, but a writer that has had a `Conflict` stays fenced.

Reference: two-slot checkpoints as in J. Gray and A. Reuter, "Transaction Processing" (1993), 11.4 (ping-pong).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from math import inf
from typing import cast

from ... import _upward as upward
from ..._support._subjects import check_name
from ...errors import CheckpointInvalid, ConfigurationError, Conflict, PayloadTooLarge
from ...transports._interface import MAX_BATCH
from .._key_value_bucket import Bucket
from .._pending_write import OutcomeUnknown, PendingWrite, Version
from .._store_access import backend_of, chunk_bytes, stream_of
from .._store_interface import Delete, Put, Store
from ._codec import NO_LINEAGE, ReleaseLineage, read_head, slot_contents, split
from ._kept_checkpoints import KeptCheckpoints, read_state
from ._positions import Progress

Upgrade = Callable[[bytes, int], bytes]
CLAIMS = 5
"""Maximum attempts of `Checkpoints.claim`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Checkpoint:
    """A saved state. `number` increases by one with each checkpoint of the same name."""

    name: str
    number: int
    state: bytes


@dataclass(frozen=True, slots=True)
class _Slot:
    """The contents of one slot when it was last read or written."""

    revision: int = 0
    number: int = 0
    chunks: int = 0


@dataclass(slots=True)
class _CheckpointWriter:
    """The state of the saves of one name since its last load.

    Attributes:
        name: Identifies this writer at the start of the ids of its saves.
        predecessors: The names of the writers whose checkpoints the load has found.
        saved: Whether a save was acknowledged, which has fenced those writers.
        loaded_revision, loaded_s: The revision and the broker's time of the newest write that the load has found.
        pending: The last save while its outcome is unknown, with the contents that it gives to its slot.
        fenced: Whether another writer has taken the name.
        is_agent: Whether the name belongs to an agent that has run.
        progress: The position in an agent's checkpoint that is not imported yet. Each save stores it again, so that a
            program that edits the state does not make the agent repeat its events.
        lineage: Each save stores it again, for the same reason.
    """

    slots: list[_Slot]
    name: str
    predecessors: set[str]
    loaded_revision: int
    loaded_s: float
    pending: tuple[PendingWrite, _Slot] | None = None
    saved: bool = False
    fenced: bool = False
    is_agent: bool = False
    progress: Progress | None = None
    lineage: ReleaseLineage = NO_LINEAGE
    saving: asyncio.Lock = field(default_factory=asyncio.Lock)

    def follows(self, head: Version) -> bool:
        """Return whether this writer or a predecessor has written a head. A restore makes revisions alone ambiguous."""
        author = _author(head)
        known = author is not None and (author == self.name or (self.saved and author in self.predecessors))
        return known or (head.entry.revision <= self.loaded_revision and head.time_s <= self.loaded_s)


class Checkpoints:
    """Saves and loads named checkpoints in a store.

    A checkpoint is one atomic commit of at most 1,000 broker messages. It never overwrites the previous checkpoint, to
    which `load` falls back after damage.

    In the bucket of a `CheckpointedAgent`, the agent's name stands for its committed state. You can `load` that state,
    and `forget` it while the agent is stopped. Once the agent has run, only the agent can save it.

    Args:
        store: Needs room for `keep` copies of each name's largest state, and for one more copy during a save.
        version: The format's version. Other versions need `upgrade` or `downgrade`.
        upgrade: Takes an older state and its version, and returns the converted state.
        keep: The checkpoints kept for each name, at least 2.
        max_bytes: The maximum size of a state.
        downgrade: Like `upgrade`, for a newer state after a rollback.
    """

    def __init__(
        self,
        store: Store,
        *,
        version: int = 1,
        keep: int = 2,
        max_bytes: int = 32 << 20,
        upgrade: Upgrade | None = None,
        downgrade: Upgrade | None = None,
    ) -> None:
        if keep < 2:
            raise ConfigurationError(f"keep={keep} would leave no checkpoint after a failed save. Use at least 2")
        self._store = store
        self._version = version
        self._keep = keep
        self._max_bytes = max_bytes
        self._upgrade = upgrade
        self._downgrade = downgrade
        self._backend = backend_of(store)
        self._writers: dict[str, _CheckpointWriter] = {}

    async def save(self, name: str, state: bytes) -> int:
        """Save a state, and return the number of the checkpoint.

        Raises:
            ConfigurationError: The name belongs to an agent that has run.
            Conflict: Another writer came first. Call `load` before saving again.
            PayloadTooLarge: The state exceeds `max_bytes` or the size of one commit.
            StorageFailed: The write was not acknowledged in time. The next `save` finishes it first.
        """
        writer = self._writers.get(name)
        if writer is None:
            found = self._new_writer(await self._heads(name, confirmed=True))
            writer = self._writers.setdefault(name, found)
        async with writer.saving:
            while not writer.fenced and not writer.is_agent:
                with suppress(Conflict, OutcomeUnknown):
                    if writer.pending is not None:
                        await self._send(writer)
                    writer.pending = self._prepare(name, writer, state)
                    return await self._send(writer)
                heads = await self._heads(name, confirmed=True)
                slots = [_slot(head) for head in heads]
                writer.fenced = slots == writer.slots or not all(writer.follows(head) for head in heads if head)
                writer.slots = slots
                writer.is_agent = _is_moved(heads)
        if writer.is_agent:
            raise ConfigurationError(
                f"{name!r} is the name of an agent, and only that agent can save its state. Send it a request, convert "
                "the state with upgrade_checkpoint, or use another name."
            )
        raise Conflict(f"checkpoint {name!r} was saved by another process first. Load it before you save again.")

    async def load(self, name: str) -> Checkpoint | None:
        """Return the newest intact checkpoint that has this version or can be converted to it.

        The result is None if there never was a checkpoint, or if the conversion dropped it.

        Raises:
            CheckpointInvalid: Checkpoints exist, but none is usable. `reasons` explains why, newest first.
        """
        return await self._load(name, confirmed=True)

    async def claim(self, name: str) -> Checkpoint | None:
        """Load a checkpoint and save it again, so that every other writer of this name gets `Conflict`.

        Without a checkpoint, this returns None and claims nothing. It raises the errors of `load` and `save`, but
        `Conflict` only after five attempts.
        """
        for attempt in range(1, CLAIMS + 1):
            found = None
            if attempt == 1:  # the save fails if the read was stale, so only a missing checkpoint needs confirmation
                with suppress(CheckpointInvalid):
                    found = await self._load(name, confirmed=False)
            found = found or await self.load(name)
            try:
                return found and Checkpoint(name=name, number=await self.save(name, found.state), state=found.state)
            except Conflict:
                if attempt == CLAIMS:
                    raise
        raise AssertionError("unreachable")

    async def forget(self, name: str) -> None:
        """Delete all checkpoints of a name, including those kept from other versions.

        Raises `Conflict` as `save` does.
        """
        heads = await self._heads(name, confirmed=True)
        if _is_moved(heads) and isinstance(self._store, Bucket):
            await upward.StoredState(stream_of(self._store), name).delete(self._store)
        slots = [_slot(head) for head in heads]
        changes: list[Put | Delete] = []
        for index, slot in enumerate(slots):
            if slot.revision:
                changes.append(Delete(f"{name}.{index}", slot.revision))
                changes += [Delete(f"{name}.{index}.{at}") for at in range(slot.chunks)]
        for at in range(0, len(changes), MAX_BATCH):
            await self._store.commit(changes[at : at + MAX_BATCH])
        self._writers.pop(name, None)
        if isinstance(self._store, Bucket):
            kept = KeptCheckpoints(self._store, name)
            for label in await kept.heads():
                await kept.delete(label)

    def _prepare(self, name: str, writer: _CheckpointWriter, state: bytes) -> tuple[PendingWrite, _Slot]:
        number = max(slot.number for slot in writer.slots) + 1
        index = number % self._keep
        slot, key = writer.slots[index], f"{name}.{index}"
        head, chunks = split(
            state,
            number=number,
            version=self._version,
            room=chunk_bytes(self._store, len(state)),
            progress=writer.progress,
            lineage=writer.lineage,
        )
        written = _Slot(0, number, len(chunks))
        changes: list[Put | Delete] = [Put(f"{key}.{at}", chunk) for at, chunk in enumerate(chunks)]
        changes += [Delete(f"{key}.{at}") for at in range(len(chunks), slot.chunks)]
        changes.append(Put(key, head, slot.revision))  # the head's revision guards the whole slot
        if len(state) > self._max_bytes or len(changes) > MAX_BATCH:
            raise PayloadTooLarge(
                f"checkpoint {name!r} is too large, at {len(state)} bytes. Keep less state. If you use "
                "`Checkpoints` directly, you can also raise max_bytes"
            )
        return PendingWrite(self._backend, changes, prefix=f"{writer.name}~"), written

    async def _send(self, writer: _CheckpointWriter) -> int:
        """Send the pending save, and return its number. The save stays pending while its outcome is unknown."""
        assert writer.pending is not None
        write, slot = writer.pending
        try:
            revisions = await write.send()
        finally:
            if not write.undecided:
                writer.pending = None
        writer.slots[slot.number % self._keep] = replace(slot, revision=revisions[-1])
        writer.saved = True
        return slot.number

    async def _heads(self, name: str, *, confirmed: bool) -> list[Version | None]:
        """Return the last write to the head of each slot."""
        check_name(name, "checkpoint")
        reads = (self._backend.latest(f"{name}.{index}", confirmed=confirmed) for index in range(self._keep))
        return await asyncio.gather(*reads)

    def _new_writer(self, heads: list[Version | None]) -> _CheckpointWriter:
        revision = max((head.entry.revision for head in heads if head), default=0)
        time_s = max((head.time_s for head in heads if head), default=-inf)
        authors = {author for head in heads if head and (author := _author(head))}
        writer = _CheckpointWriter([_slot(head) for head in heads], self._backend.new_id(), authors, revision, time_s)
        writer.is_agent = _is_moved(heads)
        if (newest := max(filter(None, heads), key=lambda head: _slot(head).number, default=None)) is not None:
            with suppress(CheckpointInvalid):
                head = read_head(newest.entry.value, "")
                writer.progress = head.progress
                writer.lineage = head.lineage
        return writer

    async def _load(self, name: str, *, confirmed: bool) -> Checkpoint | None:
        heads = await self._heads(name, confirmed=confirmed)
        writer = self._writers[name] = self._new_writer(heads)
        if writer.is_agent and isinstance(self._store, Bucket):
            return await self._load_from_agent(self._store, name)
        values = {index: head.entry.value for index, head in enumerate(heads) if head and not head.entry.deleted}
        reasons: list[str] = []
        for index in sorted(values, key=lambda index: writer.slots[index].number, reverse=True):
            try:
                return await self._read(name, index, values[index])
            except CheckpointInvalid as error:
                reasons.append(str(error))
        if reasons:
            raise CheckpointInvalid(f"no checkpoint of {name!r} can be used: {'; '.join(reasons)}", reasons=reasons)
        return None

    async def _load_from_agent(self, bucket: Bucket, name: str) -> Checkpoint | None:
        if (saved := await upward.StoredState(stream_of(bucket), name).committed()) is None:
            return None
        state = self._converter(name, saved.head.version, f"the state of the agent {name!r}")(saved.state)
        return Checkpoint(name=name, number=saved.head.number, state=state)

    async def _read(self, name: str, index: int, value: bytes) -> Checkpoint:
        what = f"checkpoint {name!r} in slot {index}"
        head = read_head(value, what)
        convert = self._converter(name, head.version, what)
        state = convert(await read_state(self._backend, f"{name}.{index}", head, what))
        self._writers[name].progress = head.progress
        self._writers[name].lineage = head.lineage
        return Checkpoint(name=name, number=head.number, state=state)

    def _converter(self, name: str, version: int, what: str) -> Callable[[bytes], bytes]:
        if version == self._version:
            return bytes
        argument, convert = ("upgrade", self._upgrade) if version < self._version else ("downgrade", self._downgrade)
        if convert is None:
            raise CheckpointInvalid(
                f"{what}: it is of version {version}, this program reads {self._version}. Convert it with "
                f"Checkpoints({argument}=...), or delete it with Checkpoints.forget({name!r})"
            )

        def converted(state: bytes) -> bytes:
            # This is no `CheckpointInvalid`, after which `load` would return an older checkpoint.
            if (result := cast("bytes | None", convert(state, version))) is None:
                raise ConfigurationError(
                    f"{argument}= returned None for {what}, which has version {version}. Return the converted state, "
                    f"or delete the state with Checkpoints.forget({name!r})."
                )
            return result

        return converted


def _is_moved(heads: list[Version | None]) -> bool:
    return any(head and slot_contents(head.entry.value)[0] for head in heads)


def _author(head: Version) -> str | None:
    """Return the name of a head's writer, or None if its id has no name."""
    return (head.write_id or "").rpartition("~")[0] or None


def _slot(found: Version | None) -> _Slot:
    """Return the contents of a slot. A slot that cannot be read counts as empty, and is overwritten."""
    if found is None:
        return _Slot()
    try:
        head = read_head(found.entry.value, "")
    except CheckpointInvalid:
        return _Slot(found.entry.revision, chunks=slot_contents(found.entry.value)[1])
    return _Slot(found.entry.revision, head.number, head.chunks)
