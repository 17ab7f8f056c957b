"""Plans the writes of a commit whose states, reminders or outgoing events do not fit into one message. Does no I/O.

Such a value is stored in *chunks*, and its entry or record holds only their name, number and hash. A slow line cannot
carry all chunks within the timeout of one batch, so they may be stored in batches ahead of the commit:

* A value of a key alternates between two names. New chunks therefore never replace those that the entry refers to, and
  the value changes at the moment of the commit.
* Each batch also writes the partition's record by compare-and-set, so a former holder cannot write or delete a chunk.
* The record lists the *loose* chunks, to which nothing refers. These are the new chunks until the commit, and replaced
  chunks that the commit had no room to delete. The next commit deletes them, whichever copy makes it.

The deletion markers stay, because nats-server 2.15 may restore a value whose marker has expired. Names are used again,
so a key's markers do not accumulate.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from hashlib import sha256

from ..storage import Delete, Put
from ..storage._bucket_stream import BlindPut
from ..transports._receive_window import STORED_PIECE_BYTES
from ..transports._stream_specs import MAX_BATCH
from ._codec import EntityPartition, encode_entry, encode_outbox, encode_reminders
from ._machine import Partition
from ._model import (
    NO_CHUNKS,
    PARTITIONS,
    Chunks,
    EntryChunks,
    KeyEntry,
    chunk_keys,
    chunks_name,
    inline_bytes,
    outbox_name,
)

MAX_CHANGES = MAX_BATCH - PARTITIONS
"""The changes that fit into a batch beside the records."""


class ChunkedCommit:
    """The writes of one commit. Call `add_partition` and `encode_entry`, then `finish`, then `take_ahead`.

    Attributes:
        changes: The writes of the commit itself, without the records.
        stored: The values of the entries' new chunks.
        replaced: The chunks that the commit makes obsolete, with their partitions.
    """

    def __init__(self, max_payload: int) -> None:
        self._inline_bytes = inline_bytes(max_payload)
        self._chunk_bytes = min(STORED_PIECE_BYTES, self._inline_bytes)
        self._loose: dict[Partition, dict[str, int]] = {}  # the loose chunks until the commit
        self._puts: dict[str, Put] = {}
        self._ahead: deque[Put | Delete] = deque()
        self.changes: list[Put | Delete] = []
        self.stored: dict[Chunks, bytes] = {}
        self.replaced: dict[Chunks, Partition] = {}

    @property
    def has_chunks(self) -> bool:
        """Whether the commit stores or deletes any chunks."""
        return bool(self._loose or self.replaced)

    def add_partition(self, partition: Partition) -> None:
        """Delete a partition's loose chunks, and store its outbox if that does not fit into the record."""
        if partition.loose:
            self._loose[partition] = partition.take_loose()
        if partition.outbox and sum(each.size for each in partition.outbox) > self._inline_bytes:
            value = encode_outbox(partition.outbox)
            partition.set_outbox_chunks(self._split(partition, outbox_name(partition.number), value, _digest(value)))

    def encode_entry(self, partition: Partition, key: str, entry: KeyEntry) -> bytes:
        """Return the value of a key's entry, and store the parts that do not fit into it."""
        reminders = encode_reminders(entry.reminders) if entry.reminders else b""
        inline = self._inline_bytes
        before = partition.entry_chunks.get(key, NO_CHUNKS)
        if before is NO_CHUNKS and len(entry.state) <= inline and len(reminders) <= inline // 2:
            return encode_entry(entry.state, reminders, entry.version)
        chunks = EntryChunks(
            self._store(partition, chunks_name(key, "state"), before.state, entry.state, inline),
            self._store(partition, chunks_name(key, "reminders"), before.reminders, reminders, inline // 2),
        )
        partition.set_entry_chunks(key, chunks)
        return encode_entry(entry.state, reminders, entry.version, chunks)

    def _store(self, partition: Partition, name: str, before: Chunks | None, value: bytes, most: int) -> Chunks | None:
        """Return the chunks that replace `before`, or None if the value has at most `most` bytes."""
        chunks = None
        if len(value) > most:
            digest = _digest(value)
            if before is not None and before.digest == digest:
                return before
            side = "b" if before is not None and before.name == f"{name}-a" else "a"
            chunks = self._split(partition, f"{name}-{side}", value, digest)
            self.stored[chunks] = value
        if before is not None:
            self.replaced[before] = partition
        return chunks

    def _split(self, partition: Partition, name: str, value: bytes, digest: bytes) -> Chunks:
        starts = range(0, len(value), self._chunk_bytes)
        for key, start in zip(chunk_keys(name, len(starts)), starts, strict=True):
            self._puts[key] = BlindPut(key, value[start : start + self._chunk_bytes])
        loose = self._loose.setdefault(partition, {})
        loose[name] = max(len(starts), loose.get(name, 0))
        return Chunks(name, len(starts), digest)

    def finish(self) -> None:
        """Plan the deletions. This changes what the records list, so encode them afterwards."""
        for chunks, partition in self.replaced.items():
            if len(self.changes) + chunks.length <= MAX_CHANGES:
                self.changes += map(Delete, chunk_keys(chunks.name, chunks.length))
            else:
                partition.add_loose(chunks)
        for loose in self._loose.values():  # The deletions come first, because the new chunks may need their room.
            for name, count in loose.items():
                self._ahead += (Delete(key) for key in chunk_keys(name, count) if key not in self._puts)
        self._ahead += self._puts.values()

    def take_ahead(self, batch_bytes: int) -> list[Put | Delete]:
        """Return the next batch to write ahead of the commit. If there is none, `changes` is complete."""
        ahead = self._ahead
        if not ahead:
            return []
        if len(ahead) + len(self.changes) <= MAX_CHANGES and _size([*ahead, *self.changes]) <= batch_bytes:
            self.changes[:0] = ahead
            ahead.clear()
        batch: list[Put | Delete] = []
        while ahead and len(batch) < MAX_CHANGES and batch_bytes > 0:
            batch.append(ahead.popleft())
            batch_bytes -= _size(batch[-1:])
        return batch

    def records_ahead(self, last_records: dict[Partition, bytes]) -> dict[Partition, bytes]:
        """Return the records for the batches of `take_ahead`. They repeat the last commit, whose events were sent."""
        records: dict[Partition, bytes] = {}
        for partition, loose in self._loose.items():
            record = EntityPartition.FromString(last_records[partition])
            record.ClearField("outbox")
            record.ClearField("outbox_chunks")
            record.loose.update(loose)
            records[partition] = record.SerializeToString()
        return records


def joined(chunks: Chunks, parts: Sequence[bytes]) -> bytes | None:
    """Return the value of the chunks that were read, or None if any of them is missing or belongs to another value."""
    value = b"".join(parts)
    return value if _digest(value) == chunks.digest else None


def _digest(value: bytes) -> bytes:
    return sha256(value).digest()


def _size(changes: Sequence[Put | Delete]) -> int:
    return sum(len(each.value) for each in changes if isinstance(each, Put))
