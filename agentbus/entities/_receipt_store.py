"""Loads and reads the receipts of a copy's partitions. `_receipt_book` describes their layout."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from ..messaging._durable._receipt_expiry import RENEWAL_SHARE
from ..storage import Delete, Put
from ._codec import ReceiptDirectory, decode_receipts
from ._large_replies import LargeReplies
from ._machine import Outcome, Partition
from ._model import MAX_INLINE_BYTES, PARTITIONS, Receipt
from ._receipt_book import BLOCK_SHARE, PageLimits, ReceiptBook, directory_key
from ._store import EntityStore

PAGE_BYTES = 2048
CHECK_S = 600.0
"""The longest pause between two checks for expired receipts of events."""
DELETION_S = 0.25
"""The pause between two commits that only delete such receipts."""


class _Books(NamedTuple):
    """The books of a partition. Format 7 and earlier stored the receipts of events in the book of requests."""

    events: ReceiptBook
    requests: ReceiptBook

    def of(self, receipt: Receipt) -> ReceiptBook:
        return self.requests if receipt.of_request else self.events


class ReceiptStore:
    """The receipts of one copy.

    A partition's books are loaded at its first lookup, so a takeover does not wait for them. A copy that has lost the
    partition may get wrong answers, but it cannot commit, and nothing takes effect without a commit.

    Attributes:
        replies: Holds the replies that do not fit into a page.
    """

    def __init__(self, store: EntityStore, keep_s: float) -> None:
        self._store = store
        self._keep_s = keep_s
        self._books: dict[Partition, _Books] = {}
        # Each partition has one read at a time, which bounds the memory of the pages in transit.
        self._reading = [asyncio.Lock() for _ in range(PARTITIONS)]
        self._last_found: dict[Partition, tuple[str, dict[bytes, Receipt]]] = {}  # Repetitions come in runs.
        self.replies = LargeReplies(store, keep_s)

    async def find(self, partition: Partition, *digests: bytes, of_request: bool = False) -> Receipt | None:
        """Return the first of these receipts that exists, even uncommitted. Only their key's task may call this."""
        if (books := self._books.get(partition) or await self._load(partition)) is None:
            raise asyncio.CancelledError  # A handler has swallowed the cancellation.
        now_s = self._store.clock.now()
        for book in (books.requests,) if of_request else books:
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
                receipts = {each.digest: each for each in decode_receipts((await self._read([key]))[key])}
                if not partition.held:
                    raise asyncio.CancelledError
                self._last_found[partition] = (key, receipts)
            return receipts.get(digest)

    async def _load(self, partition: Partition) -> _Books | None:
        """Return the books of a partition, or None if it is no longer held."""
        number = partition.number
        async with self._reading[number]:
            if partition not in self._books:
                directories = await self._read([directory_key(number, of_events=True), directory_key(number)])
                events, requests = map(ReceiptDirectory.FromString, directories.values())
                books = _Books(ReceiptBook(number, events, of_events=True), ReceiptBook(number, requests))
                values = await self._read([key for book in books for key in book.keys_to_load()])
                if not partition.held:
                    return None
                for book in books:
                    book.load(values)
                self._expire(partition, books)  # A short-lived process never reaches the first check.
                self._books[partition] = books
            return self._books[partition]

    async def _read(self, keys: Sequence[str]) -> dict[str, bytes]:
        found = await self._store.persist(partial(self._store.read, keys))
        return {key: stored.body if stored else b"" for key, stored in zip(keys, found, strict=True)}

    async def renewals(self, partition: Partition, digests: Sequence[bytes], *, of_request: bool) -> list[Receipt]:
        """Return those of these receipts that are due to be stored again. Their large replies are renewed at once."""
        due_s = self._store.clock.now() + self._keep_s * RENEWAL_SHARE
        books = self._books.get(partition, ())
        receipts: list[Receipt] = []
        for digest in digests:
            is_due = any(book.expires_s(digest) < due_s for book in books)
            if is_due and (receipt := await self.find(partition, digest)):
                if whole := await self.replies.attach(partition.number, receipt):
                    await self.replies.detach(partition.number, whole)
                receipts.append(replace(receipt, of_request=of_request))
        return receipts

    def add(self, partition: Partition, receipts: Sequence[Receipt]) -> None:
        """Record the receipts of a new outcome, after `find` has looked them up."""
        for receipt in receipts if partition.held else ():
            self._books[partition].of(receipt).add([receipt])

    def withdraw(self, partition: Partition, receipts: Sequence[Receipt]) -> None:
        """Undo `add` for receipts that no outcome has."""
        if partition.held and receipts:
            for book in self._books[partition]:
                book.committed(receipts)

    async def keep_expiring(self, held: Mapping[int, Partition], request_commit: Callable[[], None]) -> None:
        """Request commits that delete the receipts of events, once a partition has handled the log to their expiry."""
        is_deleting = False
        while True:
            await asyncio.sleep(DELETION_S if is_deleting else min(CHECK_S, max(1.0, self._keep_s * BLOCK_SHARE)))
            is_deleting = False
            for partition in list(held.values()):
                if (books := self._books.get(partition) or await self._load(partition)) and partition.active:
                    self._expire(partition, books)
                    if books.events.has_expired_entries:
                        is_deleting = True
                        partition.mark_dirty()
                        request_commit()

    def _expire(self, partition: Partition, books: _Books) -> None:
        books.events.expire(min(partition.finished_until_s(), self._store.clock.now()))

    def deletions(self, partition: Partition, most: int) -> list[Put | Delete]:
        """Return the writes that delete up to ``max(1, most)`` expired entries."""
        books = self._books.get(partition)
        return books.events.deletions(max(1, most), self._keep_s) if books and books.events.has_expired_entries else []

    def changes(self, outcomes: Iterable[Outcome], deletions: Iterable[Put | Delete]) -> list[Put | Delete]:
        """Return the writes for the outcomes of a commit, together with the results of `deletions`."""
        # The index of a block is written when the block ends, so the open blocks must fit into the bucket's reserve.
        block_bytes = min(self.replies.part_bytes, self._store.bucket.reserve.size // PARTITIONS or MAX_INLINE_BYTES)
        limits = PageLimits(self._keep_s, min(PAGE_BYTES, block_bytes), block_bytes)
        writes = {write.key: write for write in deletions}  # A commit may change a directory or a page more than once.
        for (_, book), receipts in self._by_book(outcomes).items():
            for page in _pages(receipts, self.replies.part_bytes):
                for write in book.changes(page, self._store.clock.now(), limits):
                    writes[write.key] = write
        return list(writes.values())

    def committed(self, outcomes: Iterable[Outcome]) -> None:
        """Record that the result of `changes` is stored."""
        for (partition, book), receipts in self._by_book(outcomes).items():
            book.committed(receipts)
            _, cached = self._last_found.get(partition, ("", {}))
            for receipt in receipts if cached else ():
                cached.pop(receipt.digest, None)  # The page has a newer receipt with this digest now.

    def _by_book(self, outcomes: Iterable[Outcome]) -> dict[tuple[Partition, ReceiptBook], list[Receipt]]:
        receipts: defaultdict[tuple[Partition, ReceiptBook], list[Receipt]] = defaultdict(list)
        for outcome in outcomes:
            if outcome.receipts and (partition := outcome.lane.partition).held:
                books = self._books[partition]
                for receipt in outcome.receipts:
                    receipts[partition, books.of(receipt)].append(receipt)
        return receipts

    def forget(self, partition: Partition) -> None:
        """Drop the books of a partition that is no longer held."""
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
