"""Download and audit a log. An audit rehashes the whole log from its files, and compares it with checkpoints.

Records and tiles must agree with the root that the log has signed, and with the roots of all checkpoints that witnesses
hold. A log that was altered and signed again agrees with itself, but not with the witnesses. The audit finds an
alteration by going down from the root: a tile is correct if its root matches the hash in a correct tile above it.

Reference: RFC 6962, section 2.1; C2SP tlog-tiles.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from hashlib import sha256
from pathlib import Path

from ..errors import LedgerInvalid
from ._codec import read_record
from ._log_directory import LOCK, TEMPORARY, LogDirectory, content_of
from ._log_reader import ATTEMPTS, Finding, Reader
from ._log_store import ATTACHED, CHECKPOINT, JOURNAL, RUNNING, WITNESSED, Batch, Files, attachment_path, is_beside
from ._merkle_tiles import BUNDLE, HEIGHT, WIDTH, File, TileAddress, decode_bundle, edge, place_of
from ._mismatch_diagnosis import TreeComparison
from ._signed_checkpoints import Checkpoint, open_checkpoint
from ._signing_keys import COSIGNATURE, NOTE, Key

MAX_FINDINGS = 10_000
"""The maximum number of findings in a report."""
AT_ONCE = 256
"""The number of files that a download holds in memory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """The result of an audit.

    Attributes:
        checkpoint: The folder's checkpoint, or None if it is missing or unreadable.
        findings: The faults, if any.
        pending: The number of journal records that no checkpoint covers. A new log has no checkpoint during its first
            second.
        agreed: The size of the largest matching checkpoint, among those passed to `verify` and the folder's cosigned
            one, or 0.
        witnessed: Equal to `agreed` if `verify` had the witnesses' keys to check their signatures, and otherwise 0.
    """

    checkpoint: Checkpoint | None
    findings: tuple[Finding, ...]
    pending: int = 0
    agreed: int = 0
    witnessed: int = 0

    @property
    def ok(self) -> bool:
        """Whether nothing is wrong."""
        return not self.findings

    @property
    def first_broken(self) -> int | None:
        """The index of the first record that a finding puts in doubt, or None."""
        return min((finding.index for finding in self.findings if finding.index is not None), default=None)


def verify(
    folder: Path, keys: Iterable[Key] = (), checkpoints: Sequence[bytes] = (), *, quorum: int | None = None
) -> Report:
    """Audit the log in a folder, and return a `Report`. The writer may keep appending.

    A missing or empty log fails the audit, and so does a missing or altered decision in the log of a `Clerk`.

    If records or tiles were altered, reordered, removed or inserted, the audit reports the first affected record. If a
    record and its tile were altered consistently, it reports the tile's 256 records.

    Only a witness's checkpoint reveals that the log was truncated to an older checkpoint, or rewritten and signed
    again. The audit then reports the first missing record, or the first record after the newest checkpoint that still
    matches. Pass several checkpoints from different times to locate the change more precisely.

    Args:
        keys: The log's key (of type `NOTE`), and its witnesses' keys (of type `COSIGNATURE`). Without the log's key no
            signature is verified, so anybody may have rewritten the files.
        checkpoints: Notes from the witnesses (`Witness.held`), which the log must match. Each needs only one witness's
            signature.
        quorum: How many witnesses must have signed the folder's cosigned checkpoint, by default all in `keys`.
    """
    return _Audit(folder, list(keys), quorum).run(checkpoints)


class _Audit:
    """Collects the findings of one call of `verify`."""

    def __init__(self, folder: Path, keys: list[Key], quorum: int | None) -> None:
        self._folder = folder
        self._log = next((key for key in keys if key.kind == NOTE), None)
        self._witnesses = [key for key in keys if key.kind == COSIGNATURE]
        self._quorum = len(self._witnesses) if quorum is None else quorum
        self._findings: list[Finding] = []

    def run(self, given: Sequence[bytes]) -> Report:
        # Read both before the checkpoint, which the writer stores between them, so that a growing log shows no gap.
        batches, beside = self._read_journal(), self._beside()
        paths = LogDirectory(self._folder).paths()
        begins = bool(batches) and batches[0][0] == 0 and beside is None and not given
        if begins and not any(path == CHECKPOINT or place_of(path) for path in paths):
            return self._report(None, sum(len(entries) for _, entries in batches))  # The log has no checkpoint yet.
        own = self._own()
        if own is None:
            return self._report(None)
        if self._lacks(own.size, paths):
            return self._report(own)
        others = list(self._others(given, beside, own))
        reader = Reader(self._folder, own.size)
        comparison = TreeComparison(reader, own.root)
        self._findings += comparison.run({other.size for _, other in others if other.size <= own.size})
        self._strays(reader, paths)  # Unlike roots, old tiles can show where a log was rewritten.
        self._check_attachments(reader)
        agreed = self._agree(own, others, comparison.roots)
        pending = self._journal(reader, batches)
        if not (own.size or pending or self._findings):
            self._find("the log has no records, so there is nothing to audit. Check that this is the right folder.")
        return self._report(own, pending, agreed)

    def _report(self, checkpoint: Checkpoint | None, pending: int = 0, agreed: int = 0) -> Report:
        ordered = sorted(self._findings, key=lambda found: (found.index is None, found.index or 0))
        return Report(
            checkpoint=checkpoint,
            findings=tuple(ordered[:MAX_FINDINGS]),
            pending=pending,
            agreed=agreed,
            witnessed=agreed if self._witnesses else 0,
        )

    def _find(self, text: str, index: int | None = None, path: str = "") -> None:
        self._findings.append(Finding(text, index, path))

    # -- checkpoints -----------------------------------------------------------------------------------------------

    def _own(self) -> Checkpoint | None:
        try:
            return open_checkpoint(content_of(self._folder / CHECKPOINT), self._log)[1]
        except OSError as error:
            self._find(f"the checkpoint can't be read: {error.strerror}", path=CHECKPOINT)
        except LedgerInvalid as error:
            self._find(str(error), path=CHECKPOINT)
        return None

    def _beside(self) -> bytes | None:
        try:
            return content_of(self._folder / WITNESSED)
        except FileNotFoundError:
            return None
        except OSError as error:
            self._find(f"{WITNESSED} can't be read: {error.strerror}", path=WITNESSED)
            return None

    def _others(
        self, given: Sequence[bytes], beside: bytes | None, own: Checkpoint
    ) -> Iterator[tuple[str, Checkpoint]]:
        """Yield the valid witnessed checkpoints among the given notes and the note in the log's folder."""
        notes = [(f"checkpoint {number} given", content) for number, content in enumerate(given, 1)]
        if beside is not None:
            notes.append((WITNESSED, beside))
        elif self._witnesses and not given:
            self._find("no checkpoint that witnesses have cosigned: give one with --checkpoint", path=WITNESSED)
        for name, content in notes:
            try:
                note, checkpoint = open_checkpoint(content, self._log)
                if checkpoint.origin != own.origin:
                    raise LedgerInvalid(f"a checkpoint of {checkpoint.origin!r}, not of {own.origin!r}")
                signed = [key.name for key in self._witnesses if note.signed_by(key)]
                missing = [key.name for key in self._witnesses if key.name not in signed]
                needed = self._quorum if name == WITNESSED else min(1, len(self._witnesses))
                if len(signed) < needed:
                    raise LedgerInvalid(f"not cosigned by {', '.join(missing)}")
            except LedgerInvalid as error:
                self._find(f"{name}: {error}", path=name if name == WITNESSED else "")
            else:
                yield name, checkpoint

    def _agree(self, own: Checkpoint, others: Sequence[tuple[str, Checkpoint]], roots: Mapping[int, bytes]) -> int:
        """Compare the witnesses' checkpoints with the computed roots, and return the largest size that matches."""
        agreed = 0
        good = [checkpoint.size for _, checkpoint in others if roots.get(checkpoint.size) == checkpoint.root]
        for name, checkpoint in others:
            if checkpoint.size > own.size:
                text = (
                    f"{name}: it covers {checkpoint.size} records, but the log has {own.size}, so the log was cut off"
                )
                self._find(text, own.size)
            elif roots.get(checkpoint.size) == checkpoint.root:
                agreed = max(agreed, checkpoint.size)
            elif checkpoint.size == own.size and checkpoint.root != own.root:
                text = f"{name}: the log has a fork, because two checkpoints of {own.size} records have different roots"
                self._find(text, max([size for size in good if size < own.size], default=0))
            elif not self._broken_before(checkpoint.size):
                text = f"{name}: the first {checkpoint.size} records are not those that were cosigned"
                self._find(text, max([size for size in good if size < checkpoint.size], default=0))
        return agreed

    def _broken_before(self, size: int) -> bool:
        return any(found.index is not None and found.index < size for found in self._findings)

    # -- the journal and other files -----------------------------------------------------------------------------------

    def _check_attachments(self, reader: Reader) -> None:
        for first in range(0, reader.size, WIDTH):
            with suppress(LedgerInvalid):  # The comparison of the trees reports a damaged bundle.
                _, bundle = reader.find(reader.place(BUNDLE, first // WIDTH))
                for offset, digest in _attached_digests(bundle):
                    self._check_attachment(first + offset, digest)

    def _check_attachment(self, index: int, digest: bytes) -> None:
        path = attachment_path(digest)
        try:
            if sha256(content_of(self._folder / path)).digest() != digest:
                self._find(f"the attachment of record {index} was altered", index, path)
        except OSError as error:
            self._find(f"the attachment of record {index} can't be read: {error.strerror}", index, path)

    def _read_journal(self) -> list[Batch]:
        disk = LogDirectory(self._folder)
        for attempt in range(ATTEMPTS):
            written = disk.is_written()
            try:
                batches = disk.journal(mend=False)
            except FileNotFoundError:
                if attempt + 1 < ATTEMPTS:
                    continue  # The log's writer has just deleted a segment.
                self._find(
                    "the journal can't be read: the writer deletes its segments faster than they can be read",
                    path=JOURNAL,
                )
            except LedgerInvalid as error:
                self._find(str(error), error.index, error.path)
            except OSError as error:
                self._find(f"the journal can't be read: {error.strerror}", path=JOURNAL)
            else:
                if disk.torn and not written:
                    end = batches[-1][0] + len(batches[-1][1]) if batches else None
                    self._find(f"the last {disk.torn} bytes of the journal are not a complete record", end, JOURNAL)
                return batches
            break
        return []

    def _journal(self, reader: Reader, batches: Sequence[Batch]) -> int:
        """Compares the journal's records with those in tiles; returns how many are in no tile yet."""
        end = reader.size
        bundle = lru_cache(1)(reader.bundle)
        for first, entries in batches:
            if first > end:
                self._find(f"record {end} is missing in the journal", end, JOURNAL)
            for index, entry in enumerate(entries, first):
                if index < reader.size and not self._is(bundle, index, entry):
                    self._find(f"record {index} differs between the journal and the log", index, JOURNAL)
            end = max(end, first + len(entries))
        return end - reader.size

    def _is(self, bundle: Callable[[int], tuple[list[bytes], bool]], index: int, entry: bytes) -> bool:
        try:
            entries, whole = bundle(index // WIDTH)
        except LedgerInvalid:
            return True  # The missing bundle has already been reported.
        return not whole or entries[index % WIDTH] == entry

    def _strays(self, reader: Reader, paths: Iterable[str]) -> None:
        """Check the files that do not belong to a log of this size. An older tile must be a prefix of the wider
        tile."""
        known = (CHECKPOINT, WITNESSED, RUNNING)
        for path in paths:
            if path in known or path == LOCK or is_beside(path) or path.startswith(JOURNAL) or path.endswith(TEMPORARY):
                continue
            place = place_of(path)
            if place is None:
                self._find(f"{path} belongs to no log", path=path)
                continue
            now = reader.place(place.level, place.number)
            if 0 < place.width < now.width and (first := self._differs(reader, now, place)) is not None:
                self._find(f"the older file {path} is not a prefix of {now.path}", first, path)

    def _lacks(self, size: int, paths: Iterable[str]) -> bool:
        """Return whether too many bundles are missing to check each one. A forged checkpoint can claim any size."""
        widths: dict[int, int] = {}
        for place in filter(None, map(place_of, paths)):
            if place.level == BUNDLE:
                widths[place.number] = max(place.width, widths.get(place.number, 0))
        if -(-size // WIDTH) - len(widths) <= MAX_FINDINGS:
            return False
        number = 0
        while widths.get(number) == WIDTH:
            number += 1
        first = number * WIDTH + widths.get(number, 0)
        self._find(f"the checkpoint covers {size} records, but the records from {first} on are missing", first)
        return True

    def _differs(self, reader: Reader, now: TileAddress, past: TileAddress) -> int | None:
        """The first record in which an older, narrower tile differs from the wider one."""
        try:
            whole, content = reader.find(now)[1], content_of(self._folder / past.path)
        except LedgerInvalid, FileNotFoundError:
            return None  # The fault has already been reported, or the file has been removed.
        except OSError:
            return past.first
        if whole.startswith(content) and (past.level == BUNDLE or len(content) == 32 * past.width):
            return None
        if past.level != BUNDLE:
            return past.first
        try:
            pairs = zip(decode_bundle(whole), decode_bundle(content), strict=False)
            return past.first + next((number for number, (one, other) in enumerate(pairs) if one != other), 0)
        except LedgerInvalid:
            return past.first


async def download(store: Files, folder: Path) -> Checkpoint:
    """Copies a log, up to its newest checkpoint, into a folder. Nothing is verified; call `verify` afterwards.

    Args:
        store: An open `InBucket`, or a `Folder`, which need not be open. Its writer may keep appending.
        folder: The destination; created if it is missing. It may hold an earlier copy of the same log.

    Raises:
        LedgerInvalid: There is no checkpoint, a file is missing, or the destination has a running writer or records
            that the store lacks.
        StorageFailed: The folder can't be written, or the store can't be read.
    """
    for attempt in range(1, ATTEMPTS + 1):
        try:
            return await _copied(store, folder)
        except LedgerInvalid:  # The writer may have replaced a partial tile.
            if attempt == ATTEMPTS:
                raise
    raise AssertionError("unreachable")


async def _copied(store: Files, folder: Path) -> Checkpoint:
    witnessed, content = await store.read(WITNESSED), await store.read(CHECKPOINT)
    if content is None:
        raise LedgerInvalid("there is no checkpoint. Check that the store holds an audit log.", path=CHECKPOINT)
    checkpoint = open_checkpoint(content)[1]
    disk = LogDirectory(folder)
    files: list[File] = []
    # The writer soon replaces the partial files, so read those of all levels before the rest of a long log.
    partial = {place: await _read_tile(store, place) for place in edge(checkpoint.size)}
    if await asyncio.to_thread(disk.is_written) or not await _extends(store, checkpoint, folder):
        raise LedgerInvalid(
            f"{folder} holds a log that is in use, or that has records which the source lacks. Copy into a new folder."
        )
    for place in places(checkpoint.size):
        found = partial.get(place) or await _read_tile(store, place)
        files.append((place.path, found))
        if place.level == BUNDLE:
            files += await _attachments(store, found)
        if len(files) >= AT_ONCE:
            await asyncio.to_thread(disk.put, files)
            files = []
    if witnessed is not None:
        files.append((WITNESSED, witnessed))
    await asyncio.to_thread(disk.put, files)
    await asyncio.to_thread(disk.settle)
    await asyncio.to_thread(disk.write, [(CHECKPOINT, content)])
    await asyncio.to_thread(disk.close)
    return checkpoint


async def _extends(store: Files, checkpoint: Checkpoint, folder: Path) -> bool:
    """Return whether the log in the store starts with the log in the folder, if the folder has one."""
    disk = LogDirectory(folder)
    content = await asyncio.to_thread(disk.read, CHECKPOINT)
    if content is None:
        return True
    held = open_checkpoint(content)[1]
    if held.origin != checkpoint.origin or held.size > checkpoint.size:
        return False
    # The partial tiles of all levels cover every record, and a tile grows only at its end.
    for place in edge(held.size):
        grown = await _read_tile(store, Reader(folder, checkpoint.size).place(place.level, place.number))
        if not grown.startswith(await asyncio.to_thread(disk.read, place.path) or b""):
            return False
    return True


async def _read_tile(store: Files, place: TileAddress) -> bytes:
    content = await store.read(place.path)
    if content is None:
        raise LedgerInvalid(f"{place.path} is missing", index=place.first, path=place.path)
    return content


async def _attachments(store: Files, bundle: bytes) -> list[File]:
    """Read the attached payloads of a bundle's records. Readers of the copy report those that are missing."""
    files: list[File] = []
    for _, digest in _attached_digests(bundle):
        if (content := await store.read(path := attachment_path(digest))) is not None:
            files.append((path, content))
    return files


def _attached_digests(bundle: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and the digest of each record in a bundle that has an attached payload."""
    for offset, entry in enumerate(decode_bundle(bundle) if ATTACHED.encode() in bundle else ()):
        with suppress(LedgerInvalid):
            if (record := read_record(entry)).subject == ATTACHED:
                yield offset, record.digest


def places(size: int) -> Iterator[TileAddress]:
    """Yield all tiles and bundles of a log, level by level, from right to left."""
    level = BUNDLE
    while count := size >> HEIGHT * max(level, 0):
        for number in reversed(range(-(-count // WIDTH))):
            yield TileAddress(level, number, min(WIDTH, count - number * WIDTH))
        level += 1
