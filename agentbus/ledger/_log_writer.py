"""The writer of an audit log, which appends records and produces checkpoints and proofs on any `LogStore`.

`append` returns when the records are durable. A checkpoint covers only durable records, and is written after all its
tiles. A reopened log is therefore at least as long as any checkpoint that it has signed.

`append` and `seal`, which writes a checkpoint, may run concurrently. The number of records outside tiles is bounded,
because `append` writes a checkpoint when there are too many.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Collection, Sequence
from contextlib import suppress

from .._concurrency._tasks import shielded, spawn
from ..errors import AgentBusError, LedgerInvalid
from ._log_store import CHECKPOINT, LogStore, begin_writing
from ._merkle import EMPTY, Range, consistency_ranges, inclusion_ranges, perfect, range_hash, root_of
from ._merkle_tiles import BUNDLE, WIDTH, Tail, TileAddress, decode_bundle, edge, hashes_in, place_of, tile_of
from ._signed_checkpoints import Checkpoint, Note, open_checkpoint, sign
from ._signing_keys import Key, Signer, check_key_name

KEPT_TILES = 256
"""The number of full tiles that are cached for proofs."""
SPILLED = 64
"""Full tiles and bundles are written when this many have accumulated, which corresponds to 8,192 records."""
MAX_FILLED = 2048
"""The number of full tiles and bundles that may wait for a checkpoint, which corresponds to 262,144 records."""
READS = 16
"""The number of partial files that are read at once."""
PAST_BYTES = 16 << 20
"""The total size of the partial tiles and bundles that are kept from earlier checkpoints."""


class Log:
    """An append-only Merkle log with a single writer.

    Args:
        store: An open store.
        signer: As for `Ledger`.

    Attributes:
        checkpoint: The newest checkpoint, or None.
        note: That checkpoint's signed note.
        mended: Whether tiles had to be rebuilt when the log was opened.
    """

    def __init__(self, store: LogStore, signer: Signer) -> None:
        self.checkpoint: Checkpoint | None = None
        self.note: Note | None = None
        self.mended = False
        self._store = store
        self._signer = signer
        self._key = Key.of(signer)
        self._tail = Tail()
        self._edge: dict[str, int] = {}  # The sizes of the newest checkpoint's partial files.
        self._past: OrderedDict[str, int] = OrderedDict()  # The same for earlier checkpoints.
        self._unsealed: dict[str, bytes] = {}  # Files that have left the tail and are in no checkpoint yet.
        self._put: set[str] = set()  # The unsealed files that are written, but may not be durable.
        self._tiles: OrderedDict[str, list[bytes]] = OrderedDict()
        self._turning = asyncio.Lock()
        self._sealing = asyncio.Lock()
        self._writing = asyncio.Lock()
        self._spilling: asyncio.Task[None] | None = None
        check_key_name(signer.name)

    @property
    def size(self) -> int:
        """The number of durable records."""
        return self._tail.size

    @property
    def origin(self) -> str:
        """The log's name."""
        return self._signer.name

    # -- opening ---------------------------------------------------------------------------------------------------

    async def open(self) -> None:
        """Open the log at its last checkpoint, and add the later records from the journal.

        Missing or damaged partial tiles are rebuilt from the records, if these match the checkpoint's root hash.

        Raises:
            LedgerInvalid: The store holds another log, or is damaged.
        """
        await begin_writing(self._store)
        # Step 1: load the tree of the newest checkpoint from the tiles at its right edge, or else from all records.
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
        # Step 2: add the later records. The journal may start before the checkpoint, because it is trimmed afterwards.
        for first, entries in await self._store.journal():
            if first > self._tail.size:
                raise LedgerInvalid(f"record {self._tail.size} is missing in the journal", index=self._tail.size)
            self._tail.extend(entries[self._tail.size - first :])
        # Step 3: find the partial files of earlier checkpoints, so that they are eventually removed.
        self._edge = {place.path: len(found.get(place, b"")) for place in edge(size)}
        past = [path for path in await self._store.partials() if path not in self._edge]
        for first in range(0, len(past), READS):
            paths = past[first : first + READS]
            for path, old in zip(paths, await asyncio.gather(*map(self._store.read, paths)), strict=True):
                self._past[path] = len(old or b"")
        await self._forget_past(size)

    async def _from_records(self, size: int, root: bytes) -> Tail:
        """Rebuild all tiles from the records, and return the right edge."""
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
            raise LedgerInvalid(f"the {size} records do not match the checkpoint. Verify the log.")
        await self._store.put(tail.snapshot().files)
        await self._store.settle()
        return tail

    async def _edge_file(self, place: TileAddress) -> bytes:
        """Read a file of the right edge, or a wider version that was written for a checkpoint that never completed."""
        content = await self._store.read(place.path) or await self._store.read(place._replace(width=WIDTH).path)
        if content is None:
            for path in await self._store.partials():
                other = place_of(path)
                if other and other[:2] == place[:2] and other.width > place.width:
                    content = await self._store.read(path)
        if content is None:
            raise LedgerInvalid(f"{place.path} is missing", index=place.first, path=place.path)
        return content

    # -- appending -----------------------------------------------------------------------------------------------------

    async def append(self, entries: Sequence[bytes]) -> int:
        """Append records, wait until they are durable, and return the first index.

        Raises:
            StorageFailed: The records may not be durable. Call again with exactly the same records.
            LedgerInvalid: A record is too long, or another process is writing this log.
        """
        longest = max(map(len, entries), default=0)
        if longest > self._store.max_entry:
            raise LedgerInvalid(f"a record of {longest} bytes: this store allows at most {self._store.max_entry}")
        if len(self._tail.filled) + len(self._unsealed) >= MAX_FILLED:
            await self.seal()
        adding = spawn(self._add(entries), f"{self.origin}: append", expected=AgentBusError)
        return await shielded(adding)  # A cancellation must not leave the journal and the tree different.

    async def _add(self, entries: Sequence[bytes]) -> int:
        async with self._turning:
            first = self._tail.size
            if entries:
                await self._store.append(first, entries)
                self._tail.extend(entries)
        if len(self._tail.filled) >= SPILLED and (self._spilling is None or self._spilling.done()):
            self._spilling = spawn(self._spill(), f"{self.origin}: tiles")
        return first

    async def _spill(self) -> None:
        """Writes full tiles and bundles, so that little is left for the next checkpoint."""
        async with self._writing:
            filled, self._tail.filled = self._tail.filled, {}
            self._unsealed.update(filled)
            with suppress(AgentBusError):  # The next checkpoint retries, and reports the error.
                await self._store.put(list(filled.items()))
                self._put.update(filled)

    async def seal(self) -> Note:
        """Write the tiles and a checkpoint if there are new records, and return the checkpoint's signed note.

        Raises:
            StorageFailed: Writing failed, and the call can be repeated.
        """
        async with self._sealing:
            return await self._seal()

    async def _seal(self) -> Note:
        # Step 1: freeze the set of records that the checkpoint covers. Later records go into a new journal segment.
        async with self._turning:
            if self.note is not None and self.checkpoint is not None and self.checkpoint.size == self._tail.size:
                return self.note
            await self._store.turn_journal()
            snapshot = self._tail.snapshot()
        self._unsealed.update(snapshot.files)  # Files from a failed attempt are still included.
        checkpoint = Checkpoint(self.origin, snapshot.size, snapshot.root)
        note = sign(checkpoint, self._signer)
        partial = {place.path for place in edge(snapshot.size)}
        # Step 2: write the tiles, then the checkpoint, and then trim the journal. After a crash at any point, the last
        # checkpoint has all its tiles, and the journal has all later records.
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
        """Remove partial files that have a full version, belong to no checkpoint, or exceed `PAST_BYTES`.

        The other partial files stay for readers that have an older checkpoint.
        """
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
        if gone:
            await self._store.remove(gone)

    async def _write(self, partial: Collection[str]) -> None:
        """Make the files of the next checkpoint durable, skipping superseded partial tiles."""
        wanted = [(path, content) for path, content in self._unsealed.items() if path in partial or _full(path)]
        try:
            await self._store.put([file for file in wanted if file[0] not in self._put])
            await self._store.settle()
        except AgentBusError:
            self._put = set()  # It is unknown which files reached the disk.
            raise

    # -- reading -------------------------------------------------------------------------------------------------------

    async def sealed_records(self, start: int = 0) -> list[bytes]:
        """Write a checkpoint, and return its records from index `start`. Raises `LedgerInvalid` if some are missing."""
        size = (await self.seal()).checkpoint.size
        records: list[bytes] = []
        for first in range(start - start % WIDTH, size, WIDTH):
            place = TileAddress(BUNDLE, first // WIDTH, min(WIDTH, size - first))
            bundle = decode_bundle(await self._edge_file(place))[: place.width]
            if len(bundle) != place.width:
                missing = first + len(bundle)
                raise LedgerInvalid(f"record {missing} is missing", index=missing, path=place.path)
            records += bundle
        return records[start % WIDTH :]

    # -- proofs --------------------------------------------------------------------------------------------------------

    async def prove_inclusion(self, index: int, size: int) -> list[bytes]:
        """Return the proof that record `index` is in the Merkle tree of the first `size` records.

        The proof has at most ceil(log2(size)) hashes.
        """
        if not 0 <= index < size <= self.size:
            raise LedgerInvalid(f"no record {index} among the first {size} of {self.size}", index=index)
        return await self._hashes(inclusion_ranges(index, size))

    async def prove_consistency(self, old: int, new: int) -> list[bytes]:
        """Return the proof that the tree of the first `new` records extends the tree of the first `old` records."""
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


def _full(path: str) -> bool:
    return ".p/" not in path
