"""A log: records in, checkpoints and proofs out, over any `LogStore`.

Invariants: `append` returns when the records are durable; a checkpoint covers only durable records, and is written
after all its tiles. So a log that is opened again is at least as long as anything it has signed. `append` and `seal`
(which writes a checkpoint) may run at the same time. The number of records outside of tiles is bounded: `append` writes
a checkpoint if there are too many.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Collection, Sequence
from contextlib import suppress

from ..errors import AgentBusError, LedgerInvalid
from ._merkle import EMPTY, Range, consistency_ranges, inclusion_ranges, perfect, range_hash, root_of
from ._signed_checkpoints import Checkpoint, Note, open_checkpoint, sign
from ._signers import Key, Signer, check_key_name
from ._store import CHECKPOINT, LogStore
from ._tiles import BUNDLE, WIDTH, Tail, TileAddress, decode_bundle, edge, hashes_in, place_of, tile_of

KEPT_TILES = 256
"""Full tiles that are remembered, for proofs."""
SPILLED = 64
"""Full tiles and bundles after which they are written: those of 8,192 records."""
MAX_FILLED = 2048
"""Full tiles and bundles that may wait for a checkpoint: those of 262,144 records."""
PAST_BYTES = 16 << 20
"""Partial tiles and bundles of former checkpoints that are kept."""


class Log:
    """One log, with one writer.

    Args:
        store: the log's store, open.
        signer: the log's key; its name is the log's origin.

    Attributes:
        checkpoint: the newest checkpoint; None before the first.
        note: the signed note with the checkpoint.
        mended: whether tiles had to be written anew when the log was opened.
    """

    def __init__(self, store: LogStore, signer: Signer) -> None:
        self.checkpoint: Checkpoint | None = None
        self.note: Note | None = None
        self.mended = False
        self._store = store
        self._signer = signer
        self._key = Key.of(signer)
        self._tail = Tail()
        self._edge: dict[str, int] = {}  # partial files of the newest checkpoint, with their bytes
        self._past: OrderedDict[str, int] = OrderedDict()  # those of checkpoints before
        self._unsealed: dict[str, bytes] = {}  # files of no checkpoint yet, but for what the tail still has
        self._put: set[str] = set()  # those of them that are written, and not known to be durable
        self._tiles: OrderedDict[str, list[bytes]] = OrderedDict()
        self._turning = asyncio.Lock()
        self._sealing = asyncio.Lock()
        self._writing = asyncio.Lock()
        self._spilling: asyncio.Task[None] | None = None
        check_key_name(signer.name)

    @property
    def size(self) -> int:
        """Durable records."""
        return self._tail.size

    @property
    def origin(self) -> str:
        """The log's name."""
        return self._signer.name

    # -- opening ---------------------------------------------------------------------------------------------------

    async def open(self) -> None:
        """Opens the log at its last checkpoint, and adds the journal's later records. Missing or damaged tiles at the
        right edge are written anew if the records give the checkpoint's root.

        Raises:
            LedgerInvalid: the store holds another log, or is damaged.
        """
        # Step 1: the tree of the newest checkpoint, from the tiles at its right edge, or from all records.
        content = await self._store.read(CHECKPOINT)
        size, root = 0, EMPTY
        if content is not None:
            self.note, self.checkpoint = open_checkpoint(content, self._key)
            size, root = self.checkpoint.size, self.checkpoint.root
        found: dict[TileAddress, bytes] = {}
        try:
            for place in edge(size):
                found[place] = await self._edge_file(place)
            self._tail = Tail.at(size, found.__getitem__)
            self.mended = self._tail.root() != root or not self._tail.agrees()
        except LedgerInvalid:
            self.mended = True
        if self.mended:
            self._tail = await self._from_records(size, root)
        # Step 2: the records after it. The journal may begin before the checkpoint, because it is shortened afterwards.
        for first, entries in await self._store.journal():
            if first > self._tail.size:
                raise LedgerInvalid(f"record {self._tail.size} is missing in the journal", index=self._tail.size)
            self._tail.extend(entries[self._tail.size - first :])
        # Step 3: find partial files of earlier checkpoints, so that they are removed some day.
        self._edge = {place.path: len(found.get(place, b"")) for place in edge(size)}
        for path in await self._store.partials():
            if path not in self._edge:
                self._past[path] = len(await self._store.read(path) or b"")
        await self._forget_past(size)

    async def _from_records(self, size: int, root: bytes) -> Tail:
        """The edge, of all records anew; writes all tiles."""
        tail = Tail()
        for first in range(0, size, WIDTH):
            place = TileAddress(BUNDLE, first // WIDTH, min(WIDTH, size - first))
            tail.extend(decode_bundle(await self._edge_file(place))[: place.width])
            if tail.size != first + place.width:
                raise LedgerInvalid(f"record {tail.size} is missing", index=tail.size, path=place.path)
            if len(tail.filled) >= KEPT_TILES:
                await self._store.put(list(tail.filled.items()))
                tail.filled = {}
        if tail.root() != root:
            raise LedgerInvalid(f"the {size} records are not those of the checkpoint: verify the log")
        await self._store.put(tail.snapshot().files)
        await self._store.settle()
        return tail

    async def _edge_file(self, place: TileAddress) -> bytes:
        """A file, or a wider one that was written for a later checkpoint that was not."""
        content = await self._store.read(place.path) or await self._store.read(place._replace(width=WIDTH).path)
        if content is None:
            for path in await self._store.partials():
                other = place_of(path)
                if other and other[:2] == place[:2] and other.width > place.width:
                    content = await self._store.read(path)
        if content is None:
            raise LedgerInvalid(f"{place.path} is missing", index=place.first, path=place.path)
        return content

    # -- growing ---------------------------------------------------------------------------------------------------

    async def append(self, entries: Sequence[bytes]) -> int:
        """Adds records; returns the number of the first when all are durable.

        Raises:
            StorageFailed: they may not be durable. Call again with the same records, and no others.
            LedgerInvalid: one is too long, or somebody else writes this log.
        """
        longest = max(map(len, entries), default=0)
        if longest > self._store.max_entry:
            raise LedgerInvalid(f"a record of {longest} bytes: {self._store.max_entry} are allowed here")
        if len(self._tail.filled) + len(self._unsealed) >= MAX_FILLED:
            await self.seal()
        adding = asyncio.get_running_loop().create_task(self._add(entries), name=f"{self.origin}: append")
        adding.add_done_callback(_look_at)
        return await asyncio.shield(adding)  # journal and tree stay equal if the caller is cancelled

    async def _add(self, entries: Sequence[bytes]) -> int:
        async with self._turning:
            first = self._tail.size
            if entries:
                await self._store.append(first, entries)
                self._tail.extend(entries)
        if len(self._tail.filled) >= SPILLED and (self._spilling is None or self._spilling.done()):
            self._spilling = asyncio.get_running_loop().create_task(self._spill(), name=f"{self.origin}: tiles")
        return first

    async def _spill(self) -> None:
        """Writes full tiles and bundles, so that little is left for the next checkpoint."""
        async with self._writing:
            filled, self._tail.filled = self._tail.filled, {}
            self._unsealed.update(filled)
            with suppress(AgentBusError):  # the checkpoint writes it, then, or says why not
                await self._store.put(list(filled.items()))
                self._put.update(filled)

    async def seal(self) -> Note:
        """Writes tiles and a checkpoint of all records so far; returns its note. Without new records it writes nothing.

        Raises:
            StorageFailed: it may be tried again.
        """
        async with self._sealing:
            return await self._seal()

    async def _seal(self) -> Note:
        # Step 1: fix the records that the checkpoint covers. Later ones go into another part of the journal.
        async with self._turning:
            if self.note is not None and self.checkpoint is not None and self.checkpoint.size == self._tail.size:
                return self.note
            await self._store.turn_journal()
            snapshot = self._tail.snapshot()
        self._unsealed.update(snapshot.files)  # with what was not written before
        checkpoint = Checkpoint(self.origin, snapshot.size, snapshot.root)
        note = sign(checkpoint, self._signer)
        partial = {place.path for place in edge(snapshot.size)}
        # Step 2: first the tiles, then the checkpoint, then the journal gets shorter. After a crash at any point, the
        # last checkpoint has all its tiles, and the journal has all records after it.
        async with self._writing:
            await self._write(partial)
            await self._store.write([(CHECKPOINT, bytes(note))])
            self.checkpoint, self.note, self._unsealed, self._put = checkpoint, note, {}, set()
        await self._store.drop_journal(snapshot.size)
        self._past.update((path, size) for path, size in self._edge.items() if path not in partial)
        self._edge = {path: len(content) for path, content in snapshot.files if path in partial}
        await self._forget_past(snapshot.size)
        return note

    async def _forget_past(self, size: int) -> None:
        """Removes partial files that have a full version, belong to no checkpoint, or exceed `PAST_BYTES`. The others
        stay for readers that have an older checkpoint."""
        growing = {place[:2]: place.width for place in edge(size)}
        gone: list[str] = []
        for path in self._past:
            place = place_of(path)
            if place is None or place.width >= growing.get(place[:2], 0):
                gone.append(path)
        room = PAST_BYTES
        for path in reversed([path for path in self._past if path not in gone]):
            room -= self._past[path]
            if room < 0:
                gone.append(path)
        for path in gone:
            del self._past[path]
        await self._store.remove(gone)

    async def _write(self, partial: Collection[str]) -> None:
        """Makes all files durable that no checkpoint covers, except older partial tiles."""
        wanted = [(path, content) for path, content in self._unsealed.items() if path in partial or _full(path)]
        try:
            await self._store.put([file for file in wanted if file[0] not in self._put])
            await self._store.settle()
        except AgentBusError:
            self._put = set()  # nobody knows which of them the disk has
            raise

    # -- proving ---------------------------------------------------------------------------------------------------

    async def prove_inclusion(self, index: int, size: int) -> list[bytes]:
        """The proof that record `index` is in the tree of `size`, at most ceil(log2(size)) hashes."""
        if not 0 <= index < size <= self.size:
            raise LedgerInvalid(f"no record {index} among the first {size} of {self.size}", index=index)
        return await self._hashes(inclusion_ranges(index, size))

    async def prove_consistency(self, old: int, new: int) -> list[bytes]:
        """The proof that the tree of `new` begins with that of `old`."""
        if not 0 <= old <= new <= self.size:
            raise LedgerInvalid(f"no {old} records among the first {new} of {self.size}")
        return await self._hashes(consistency_ranges(old, new))

    async def _hashes(self, ranges: Sequence[Range]) -> list[bytes]:
        nodes = {node for begin, end in ranges for node in perfect(begin, end)}
        found = {node: await self._node(*node) for node in nodes}
        return [range_hash(begin, end, lambda level, index: found[level, index]) for begin, end in ranges]

    async def _node(self, level: int, index: int) -> bytes:
        tile_level, number, part = tile_of(level, index)
        return root_of((await self._tile(tile_level, number))[part])

    async def _tile(self, level: int, number: int) -> Sequence[bytes]:
        if number == (self._tail.size >> 8 * level) >> 8:
            return self._tail.row(level)
        path = TileAddress(level, number).path
        known = self._tiles.get(path)
        if known is None:
            content = self._tail.filled.get(path) or self._unsealed.get(path) or await self._store.read(path)
            if content is None:
                raise LedgerInvalid(f"{path} is missing: verify the log", path=path)
            known = self._tiles[path] = hashes_in(content)
            if len(self._tiles) > KEPT_TILES:
                self._tiles.popitem(last=False)
        return known


def _look_at(adding: asyncio.Task[int]) -> None:
    """Waits for the running write. Its own caller may be gone; then the next caller gets its error."""
    if not adding.cancelled():
        adding.exception()


def _full(path: str) -> bool:
    return ".p/" not in path
