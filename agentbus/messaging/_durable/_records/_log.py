"""The stored record of one piece of work, as bytes to which each save appends.

A node writes the *head* under its own name, with compare-and-set across all nodes, so an attempt notices another one
that runs at the same time. The head holds the newest bytes. Older bytes move into *pieces*, which are written once, so
the cost of a save does not grow with the record. A head refers only to pieces of its own node.
"""

from __future__ import annotations

import asyncio
import secrets
from hashlib import blake2b
from typing import NamedTuple

from ....errors import StorageFailed, Unauthorized
from ..._bus import Bus
from ._codec import CallsHead
from ._sealing import OpenedHead, RecordSeal
from ._stream import RecordStream
from ._sweeper import Leftovers, RecordSweeper

TAIL_BYTES = 8 << 10
OVERHEAD_BYTES = 1024
"""Room for the headers and the encryption of a piece."""
CONCURRENT_READS = 32


class RecordVersion(NamedTuple):
    """The content that one node has written last. See `OpenedHead` for `stranger` and `writer`."""

    number: int
    content: bytes
    stranger: str
    writer: str = ""


class RecordLog:
    """One attempt's access to a record. Its coroutines raise the errors of `RecordStream`, and must not overlap.

    Args:
        scope: A token that all work of one consumer or entity shares.
        ttl_s: When the record expires after its last write. Without it, `RecordSweeper` must remove the record.
    """

    def __init__(self, bus: Bus, scope: str, seal: RecordSeal, ttl_s: float | None) -> None:
        self._bus = bus
        self._stream = bus.shared(RecordStream)
        self._seal = seal
        self._tokens = "calls", scope, seal.address
        self.ttl_s = ttl_s
        self._version = 0  # the highest version that was read or written
        self._newest = 0  # the sequence number of the newest head of any node
        self._head = CallsHead()  # what this attempt has written
        self._pieces_hash = blake2b(digest_size=32)
        self._own = Leftovers(self._stream.subject(bus.node, *self._tokens))

    @property
    def leftovers(self) -> Leftovers | None:
        """What this node has stored, as far as this attempt knows."""
        return self._own if self._own.sequence or self._own.pieces else None

    async def read(self) -> list[RecordVersion]:
        """Return the version of each node. The next `write` then expects that no node has written since."""
        messages = await self._stream.all_of(self._stream.subject("*", *self._tokens))
        versions: list[RecordVersion] = []
        for message in messages:
            if (opened := self._seal.open(message.body)) is None:
                continue
            pieces = self._piece_subjects(message.subject.split(".")[2], opened.head)
            versions.append(self._version_of(opened, await self._read_pieces(opened.head, pieces)))
            if message.subject == self._own.subject:
                self._own.sequence = message.sequence
                self._own.pieces.update(pieces)
        self._newest = messages[-1].sequence if messages else 0
        return versions

    def forget_read(self) -> None:
        """Let the next `write` conflict again, because it must not replace what `read` has returned."""
        self._newest = 0

    def open_exported(self, sealed: bytes) -> list[RecordVersion]:
        """Return the version that `export` has sealed, unless it belongs to other work."""
        opened = self._seal.open(sealed)
        return [] if opened is None else [self._version_of(opened, b"")]

    def export(self, content: bytes) -> bytes:
        """Seal a whole record for a dead letter, as the next version."""
        return self._seal.seal(CallsHead(version=self._version + 1, tail=content))

    async def write(self, content: bytes, *, is_whole: bool) -> None:
        """Replace the record, or append to it. The first write, and each one after an error, must replace it.

        Raises:
            Conflict: Another attempt has written since the last `read` or `write`.
        """
        if is_whole:
            self._head = CallsHead()
            self._pieces_hash = blake2b(digest_size=32)
        head = self._head
        head.tail += content
        if len(head.tail) > min(TAIL_BYTES, self._bus.transport.max_payload // 4):
            await self._move_tail()
        head.version = self._version = self._version + 1
        pattern = self._stream.subject("*", *self._tokens)
        self._newest = self._own.sequence = await self._stream.write(
            self._own.subject, self._seal.seal(head), expected=self._newest, among=pattern, ttl_s=self.ttl_s
        )
        if is_whole and (replaced := self._own.pieces.difference(self._piece_subjects(self._bus.node, head))):
            self._own.pieces -= replaced
            self._bus.shared(RecordSweeper).remove(Leftovers(min(replaced), pieces=replaced))

    async def _move_tail(self) -> None:
        head = self._head
        tail = head.tail
        limit = self._bus.transport.max_payload
        size = max(limit - OVERHEAD_BYTES, limit // 2)
        ttl_s = self.ttl_s and 2 * self.ttl_s  # The head may be written again later.
        head.pieces_id = head.pieces_id or secrets.token_hex(12)
        for start in range(0, len(tail), size):
            subject = self._stream.subject(self._bus.node, "piece", head.pieces_id, str(head.piece_count))
            self._own.pieces.add(subject)
            await self._stream.write(subject, self._seal.encrypt(tail[start : start + size]), ttl_s=ttl_s)
            head.piece_count += 1
        self._pieces_hash.update(tail)
        head.pieces_digest = self._pieces_hash.digest()
        head.tail = b""

    def _version_of(self, opened: OpenedHead, pieces: bytes) -> RecordVersion:
        self._version = max(self._version, min(opened.head.version, 1 << 62))
        return RecordVersion(opened.head.version, pieces + opened.head.tail, opened.stranger, opened.writer)

    def _piece_subjects(self, node: str, head: CallsHead) -> list[str]:
        count = min(head.piece_count, 1 << 20) if head.pieces_id.isalnum() else 0
        return [self._stream.subject(node, "piece", head.pieces_id, str(number)) for number in range(count)]

    async def _read_pieces(self, head: CallsHead, subjects: list[str]) -> bytes:
        pieces: list[bytes] = []
        try:
            for start in range(0, len(subjects), CONCURRENT_READS):
                found = await asyncio.gather(*map(self._stream.last, subjects[start : start + CONCURRENT_READS]))
                pieces += (self._seal.decrypt(message.body if message else b"") for message in found)
        except Unauthorized:
            pieces.clear()
        content = b"".join(pieces)
        if head.piece_count and blake2b(content, digest_size=32).digest() != head.pieces_digest:
            raise StorageFailed("the record of an earlier attempt's calls has changed while it was read. Try again.")
        return content
