"""Loads and reads the receipts of a copy's partitions. `_receipt_book` describes their layout."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import partial

from ..messaging._durable._receipt_expiry import RENEWAL_SHARE
from ..storage import Put
from ._codec import ReceiptDirectory, decode_receipts
from ._large_replies import LargeReplies
from ._machine import Outcome, Partition
from ._model import MAX_INLINE_BYTES, PARTITIONS, Receipt
from ._receipt_book import PageLimits, ReceiptBook, directory_key
from ._store import EntityStore

PAGE_BYTES = 2048


class ReceiptStore:
    """The receipts of one copy.

    A partition's book is loaded at its first lookup, so a takeover does not wait for it. A copy that has lost the
    partition may get wrong answers, but it cannot commit, and nothing takes effect without a commit.

    Attributes:
        replies: Holds the replies that do not fit into a page.
    """

    def __init__(self, store: EntityStore, keep_s: float) -> None:
        self._store = store
        self._keep_s = keep_s
        self._books: dict[Partition, ReceiptBook] = {}
        # Each partition has one read at a time, which bounds the memory of the pages in transit.
        self._reading = [asyncio.Lock() for _ in range(PARTITIONS)]
        self._last_found: dict[Partition, tuple[str, dict[bytes, Receipt]]] = {}  # Repetitions come in runs.
        self.replies = LargeReplies(store, keep_s)

    async def find(self, partition: Partition, *digests: bytes) -> Receipt | None:
        """Return the first of these receipts that exists, even uncommitted. Only their key's task may call this."""
        book = self._books.get(partition) or await self._load(partition)
        now_s = self._store.clock.now()
        for digest in digests:
            found = book.locate(digest, now_s)
            if isinstance(found, Receipt):
                return found
            for key in found:
                if receipt := await self._find_in_page(partition, key, digest):
                    return receipt
        return None

    async def _find_in_page(self, partition: Partition, key: str, digest: bytes) -> Receipt | None:
        async with self._reading[partition.number]:
            last_key, receipts = self._last_found.get(partition, ("", {}))
            if key != last_key or digest not in receipts:  # The page may have grown since it was read.
                receipts = {each.digest: each for each in decode_receipts((await self._read(partition, [key]))[key])}
                self._last_found[partition] = (key, receipts)
            return receipts.get(digest)

    async def _load(self, partition: Partition) -> ReceiptBook:
        async with self._reading[partition.number]:
            if partition not in self._books:
                key = directory_key(partition.number)
                directory = ReceiptDirectory.FromString((await self._read(partition, [key]))[key])
                book = ReceiptBook(partition.number, directory)
                book.load(await self._read(partition, book.keys_to_load()))
                self._books[partition] = book
            return self._books[partition]

    async def _read(self, partition: Partition, keys: Sequence[str]) -> dict[str, bytes]:
        found = await self._store.persist(partial(self._store.read, keys))
        if not partition.held:  # A handler has swallowed the cancellation.
            raise asyncio.CancelledError
        return {key: stored.body if stored else b"" for key, stored in zip(keys, found, strict=True)}

    async def renewals(self, partition: Partition, digests: Sequence[bytes]) -> list[Receipt]:
        """Return those of these receipts that are due to be stored again. Their large replies are renewed at once."""
        due_s = self._store.clock.now() + self._keep_s * RENEWAL_SHARE
        book = self._books.get(partition)
        receipts: list[Receipt] = []
        for digest in digests:
            receipt = await self.find(partition, digest) if book and book.expires_s(digest) < due_s else None
            if receipt is not None:
                if whole := await self.replies.attach(partition.number, receipt):
                    await self.replies.detach(partition.number, whole)
                receipts.append(receipt)
        return receipts

    def add(self, partition: Partition, receipts: Sequence[Receipt]) -> None:
        """Record the receipts of a new outcome, after `find` has looked them up."""
        if partition.held:
            self._books[partition].add(receipts)

    def withdraw(self, partition: Partition, receipts: Sequence[Receipt]) -> None:
        """Undo `add` for receipts that no outcome has."""
        if partition.held and receipts:
            self._books[partition].committed(receipts)

    def changes(self, outcomes: Iterable[Outcome]) -> list[Put]:
        """Return the writes for the outcomes of a commit."""
        # The index of a block is written when the block ends, so the open blocks must fit into the bucket's reserve.
        block_bytes = min(self.replies.part_bytes, self._store.bucket.reserve.size // PARTITIONS or MAX_INLINE_BYTES)
        limits = PageLimits(self._keep_s, min(PAGE_BYTES, block_bytes), block_bytes)
        writes = {  # A commit with several pages may change the directory or a page more than once.
            write.key: write
            for partition, receipts in _by_partition(outcomes).items()
            for page in _pages(receipts, self.replies.part_bytes)
            for write in self._books[partition].changes(page, self._store.clock.now(), limits)
        }
        return list(writes.values())

    def committed(self, outcomes: Iterable[Outcome]) -> None:
        """Record that the result of `changes` is stored."""
        for partition, receipts in _by_partition(outcomes).items():
            if partition.held:
                self._books[partition].committed(receipts)
                _, cached = self._last_found.get(partition, ("", {}))
                for receipt in receipts if cached else ():
                    cached.pop(receipt.digest, None)  # The page has a newer receipt with this digest now.

    def forget(self, partition: Partition) -> None:
        """Drop the book of a partition that is no longer held."""
        self._books.pop(partition, None)
        self._last_found.pop(partition, None)


def _pages(receipts: Sequence[Receipt], most_bytes: int) -> Iterator[Sequence[Receipt]]:
    """Divide receipts into runs that each fit into a message."""
    start = 0
    size = 0
    for index, receipt in enumerate(receipts):
        if size and size + receipt.size > most_bytes:
            yield receipts[start:index]
            start = index
            size = 0
        size += receipt.size
    yield receipts[start:]


def _by_partition(outcomes: Iterable[Outcome]) -> dict[Partition, list[Receipt]]:
    receipts: defaultdict[Partition, list[Receipt]] = defaultdict(list)
    for outcome in outcomes:
        if outcome.receipts:
            receipts[outcome.lane.partition] += outcome.receipts
    return receipts
