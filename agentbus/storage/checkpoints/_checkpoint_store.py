"""Saves named states atomically, and loads the newest intact one.

The last `keep` checkpoints of a name are stored in slots that are written in rotation, so a save never overwrites the
newest checkpoint.

Invariants: a checkpoint is one atomic commit. The slot to be written must be unchanged since this writer last read it.
Of two writers of one name, the one that did not load last therefore gets `Conflict` on every save until it loads again.

Reference: two-slot checkpoints as in J. Gray and A. Reuter, "Transaction Processing" (1993), 11.4 (ping-pong).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ..._subjects import check_name
from ...errors import CheckpointInvalid, ConfigurationError, Conflict, PayloadTooLarge, StorageFailed
from ...transports._interface import MAX_BATCH
from .._store_interface import Delete, Put, Store
from ._codec import Head, joined, read_head, split

Upgrade = Callable[[bytes, int], bytes | None]
CLAIMS = 5
"""Maximum attempts of `Checkpoints.claim`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Checkpoint:
    """A saved state. `number` increases by one with each checkpoint of the same name."""

    name: str
    number: int
    state: bytes


@dataclass(slots=True)
class _Slot:
    """The contents of one slot when it was last read. `unsure`: the head of a save with an unknown outcome."""

    revision: int = 0
    number: int = 0
    chunks: int = 0
    unsure: bytes | None = None


class Checkpoints:
    """Saves and loads checkpoints in a store.

    Each checkpoint is saved under a name, such as the name of the agent whose state it holds.

    Args:
        store: The key-value store. For each name, the store needs room for `keep` copies of the largest state.
        version: The version of the state format. To load a checkpoint of another version, you must pass `upgrade` or
            `downgrade`.
        upgrade: A function that takes a state of an older version, and that version's number. It returns the state in
            the format of `version`, or None to drop the state.
        keep: The number of checkpoints to keep for each name, at least 2.
        max_bytes: The maximum size of a state.
        downgrade: A function like `upgrade`, but for a state of a newer version. You need it after you roll your
            program back to an earlier release.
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
        self._slots: dict[str, list[_Slot]] = {}

    async def save(self, name: str, state: bytes) -> int:
        """Save a state, and return the number of the checkpoint.

        Raises:
            Conflict: Another writer came first. Call `load` before saving again.
            PayloadTooLarge: The state exceeds `max_bytes` or the size of one commit.
            StorageFailed: The write was not acknowledged in time. The next `save` finds out whether it was stored.
        """
        slots = self._slots.get(name)
        if slots is None:
            slots, _ = await self._look(name)
        # An earlier save may have been stored without an answer. Its number must not be used again.
        for index, slot in enumerate(slots):
            await self._make_sure(name, index, slot)
        number = max(slot.number for slot in slots) + 1
        index = number % self._keep
        slot, key = slots[index], f"{name}.{index}"
        head, chunks = split(state, number=number, version=self._version, room=self._store.max_value)
        changes: list[Put | Delete] = [Put(f"{key}.{at}", chunk) for at, chunk in enumerate(chunks)]
        changes += [Delete(f"{key}.{at}") for at in range(len(chunks), slot.chunks)]
        changes.append(Put(key, head, slot.revision))  # the head's revision guards the whole slot
        if len(state) > self._max_bytes or len(changes) > MAX_BATCH:
            raise PayloadTooLarge(
                f"checkpoint {name!r} is too large, at {len(state)} bytes. Raise max_bytes, or keep less state"
            )
        try:
            revision = await self._written(changes)
        except Conflict:
            raise
        except StorageFailed:
            slot.unsure = head
            raise
        slots[index] = _Slot(revision, number, len(chunks))
        return number

    async def load(self, name: str) -> Checkpoint | None:
        """Return the newest intact checkpoint that has this version or can be converted to it.

        The result is None if there never was a checkpoint, or if the conversion dropped it.

        Raises:
            CheckpointInvalid: Checkpoints exist, but none is usable. `reasons` explains why, newest first.
        """
        slots, heads = await self._look(name)
        reasons: list[str] = []
        for index in sorted(heads, key=lambda index: slots[index].number, reverse=True):
            try:
                return await self._read(name, index, heads[index])
            except CheckpointInvalid as error:
                reasons.append(str(error))
        if reasons:
            raise CheckpointInvalid(f"no checkpoint of {name!r} can be used: {'; '.join(reasons)}", reasons=reasons)
        return None

    async def claim(self, name: str) -> Checkpoint | None:
        """Load a checkpoint and save it again, so that every other writer of this name gets `Conflict`.

        If there is no checkpoint, this returns None and claims nothing. It raises the same errors as `load` and `save`.
        If another writer saves first, this method tries again, and raises `Conflict` only after five attempts.
        """
        for attempt in range(1, CLAIMS + 1):
            found = await self.load(name)
            if found is None:
                return None
            try:
                return Checkpoint(name=name, number=await self.save(name, found.state), state=found.state)
            except Conflict:
                if attempt == CLAIMS:
                    raise
        raise AssertionError("unreachable")

    async def forget(self, name: str) -> None:
        """Delete all checkpoints of a name. Raises `Conflict` as `save` does."""
        slots, _ = await self._look(name)
        changes: list[Put | Delete] = []
        for index, slot in enumerate(slots):
            if slot.revision:
                changes.append(Delete(f"{name}.{index}", slot.revision))
                changes += [Delete(f"{name}.{index}.{at}") for at in range(slot.chunks)]
        for at in range(0, len(changes), MAX_BATCH):
            await self._store.commit(changes[at : at + MAX_BATCH])
        self._slots.pop(name, None)

    async def _written(self, changes: list[Put | Delete]) -> int:
        if len(changes) == 1 and isinstance(put := changes[0], Put) and put.expected is not None:
            return await self._store.update(put.key, put.value, put.expected)
        return (await self._store.commit(changes))[-1]

    async def _look(self, name: str) -> tuple[list[_Slot], dict[int, bytes]]:
        """The contents of the slots, and the bytes of the existing heads."""
        check_name(name, "checkpoint")
        slots: list[_Slot] = []
        heads: dict[int, bytes] = {}
        for index in range(self._keep):
            entry = await self._store.get(f"{name}.{index}")
            if entry is None:
                slots.append(_Slot(await self._store.revision(f"{name}.{index}")))
                continue
            heads[index] = entry.value
            slots.append(_slot(entry.revision, entry.value))
        self._slots[name] = slots
        return slots, heads

    async def _make_sure(self, name: str, index: int, slot: _Slot) -> None:
        """Find out whether a failed save was stored after all. Raises `Conflict` if another save was stored."""
        if slot.unsure is None:
            return
        entry = await self._store.get(f"{name}.{index}")
        if entry is not None and entry.value == slot.unsure:
            found = _slot(entry.revision, entry.value)
            slot.revision, slot.number, slot.chunks = found.revision, found.number, found.chunks
        elif (entry.revision if entry is not None else slot.revision) != slot.revision:
            raise Conflict(f"checkpoint {name!r}: another process saved it first. Load it before saving again")
        slot.unsure = None

    async def _read(self, name: str, index: int, value: bytes) -> Checkpoint | None:
        what = f"checkpoint {name!r} in slot {index}"
        head = read_head(value, what)
        argument, convert = (
            ("upgrade", self._upgrade) if head.version < self._version else ("downgrade", self._downgrade)
        )
        if head.version != self._version and convert is None:
            raise CheckpointInvalid(
                f"{what}: it is of version {head.version}, this program reads {self._version}. Convert it with "
                f"Checkpoints({argument}=...), or delete it with Checkpoints.forget({name!r})"
            )
        state: bytes | None = joined(head, await self._chunks(f"{name}.{index}", head), what)
        if head.version != self._version and convert is not None:
            state = convert(state, head.version)
        return None if state is None else Checkpoint(name=name, number=head.number, state=state)

    async def _chunks(self, key: str, head: Head) -> list[bytes | None]:
        entries = [await self._store.get(f"{key}.{at}") for at in range(head.chunks)]
        return [None if entry is None else entry.value for entry in entries]


def _slot(revision: int, value: bytes) -> _Slot:
    """The contents of a slot. One that can't be read counts as empty, and is overwritten."""
    try:
        head = read_head(value, "")
    except CheckpointInvalid:
        return _Slot(revision)
    return _Slot(revision, head.number, head.chunks)
