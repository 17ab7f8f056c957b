"""The receipts of one partition, and their layout in the bucket. Does no I/O.

A receipt proves that a key has handled a message. Nearly every lookup is for a new message, so the answer "no" must
need no read, and a receipt must not need a write of its own. A day can bring millions of receipts.

* A commit appends all its receipts to the *open page*, which is one write. A page that has reached its size is closed.
* The holder keeps an *index* in memory, with nine bytes for each receipt. It reads a page only if the index matches.
* Consecutive pages form a *block*, whose part of the index is stored when the next block starts. A new holder therefore
  reads the pages of only the last block.
* The entries of a block expire at one time. The *directory* lists the blocks and their sizes.

A partition has two books. The receipts of requests expire by the broker's clock, because a request does not wait. A
duplicate event can wait in the log indefinitely, so the holder deletes an event's receipt only when the partition has
handled all events stored before its expiry. With a single book, an event that waits for room in a full bucket would
prevent the expiry of the replies that fill that bucket.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from math import ceil, inf
from typing import NamedTuple

from .._support._storage_defaults import FORGOTTEN_S
from ..messaging._durable._rewinds import CLOCK_TOLERANCE_S
from ..storage import Delete, Put
from ..storage._bucket_reserve import OVERHEAD_BYTES
from ._codec import ReceiptDirectory, decode_receipts, encode_receipts, page_declarations
from ._model import Receipt

PREFIX_BYTES = 5
INDEX_BYTES = PREFIX_BYTES + 4
BLOCK_PAGES = 128
BLOCK_SHARE = 1 / 32
"""A block accepts receipts for this share of the retention. A receipt outlives the retention by at most that much."""


class PageLimits(NamedTuple):
    """The retention of receipts, and the sizes at which a page and a block are closed."""

    keep_s: float
    page_bytes: int
    block_bytes: int


def directory_key(partition: int, *, of_events: bool = False) -> str:
    """Return the name of a book's directory in the bucket."""
    return f"receipts.{partition}.events" if of_events else f"receipts.{partition}"


def stored_bytes(receipts: Iterable[Receipt]) -> int:
    """Return the bytes that receipts add to their page and to the index."""
    total = 0
    for receipt in receipts:
        total += receipt.size + INDEX_BYTES
    return total


class PageIndex:
    """Maps the prefixes of digests to page numbers. A dictionary would need ten times the memory."""

    def __init__(self) -> None:
        # Each row has the entries with one first byte. Their pages ascend, so that old entries can be cut off.
        self._rows: defaultdict[int, bytearray] = defaultdict(bytearray)

    def add(self, digest: bytes, page: int) -> None:
        """Add a receipt of the newest page."""
        self._rows[digest[0]] += digest[:PREFIX_BYTES] + page.to_bytes(INDEX_BYTES - PREFIX_BYTES)

    def pages(self, digest: bytes) -> list[int]:
        """Return the pages that may contain a digest."""
        row = self._rows.get(digest[0], b"")
        pages: list[int] = []
        offset = -1
        while (offset := row.find(digest[:PREFIX_BYTES], offset + 1)) >= 0:
            if offset % INDEX_BYTES == 0:
                pages.append(_page_at(row, offset))
        return pages

    def encode(self, first_page: int) -> bytes:
        """Serialize the entries from a page onwards."""
        return b"".join(row[_offset_of(row, first_page) :] for _, row in sorted(self._rows.items()))

    def extend(self, encoded: bytes) -> None:
        """Add a result of `encode` whose pages are newer than all others."""
        first_bytes = encoded[::INDEX_BYTES]
        start = 0
        while start < len(first_bytes):
            end = bisect_right(first_bytes, first_bytes[start], start)
            self._rows[first_bytes[start]] += encoded[start * INDEX_BYTES : end * INDEX_BYTES]
            start = end

    def drop(self, first_page: int, end_page: int) -> None:
        """Remove the entries of a range of pages, which excludes `end_page`."""
        for row in self._rows.values():
            del row[_offset_of(row, first_page) : _offset_of(row, end_page)]


def _page_at(row: bytes | bytearray, offset: int) -> int:
    return int.from_bytes(row[offset + PREFIX_BYTES : offset + INDEX_BYTES])


def _offset_of(row: bytearray, page: int) -> int:
    return INDEX_BYTES * bisect_left(range(0, len(row), INDEX_BYTES), page, key=lambda offset: _page_at(row, offset))


class ReceiptBook:
    """A holder's view of a partition's receipts. Like the partition, it is discarded if a commit fails."""

    def __init__(self, partition: int, directory: ReceiptDirectory, *, of_events: bool = False) -> None:
        self._key = directory_key(partition, of_events=of_events)
        self._of_events = of_events
        self._directory = directory
        self._index = PageIndex()  # has the committed receipts, and those of the running commit
        self._uncommitted: dict[bytes, Receipt] = {}
        self._open_page = b""
        self._open_count = 0
        self._open_declarations: list[bytes] = []
        self._unexpired_until_s = -inf  # spares most lookups a visit to the directory

    def _page_key(self, page: int) -> str:
        return f"{self._key}.page.{page}"

    def _index_key(self, first_page: int) -> str:
        return f"{self._key}.index.{first_page}"

    def _unindexed_pages(self) -> range:
        blocks = self._directory.blocks
        return range(blocks[-1].first_page, self._directory.open_page + 1) if blocks else range(0)

    def keys_to_load(self) -> list[str]:
        """Return the entries that `load` needs."""
        indexes = [self._index_key(block.first_page) for block in self._directory.blocks[:-1]]
        return [*indexes, *map(self._page_key, self._unindexed_pages())]

    def load(self, values: Mapping[str, bytes]) -> None:
        """Build the index. An entry that has expired is empty."""
        for block in self._directory.blocks[:-1]:
            self._index.extend(values[self._index_key(block.first_page)])
        for page in self._unindexed_pages():  # The last of them is the open page.
            self._open_page = values[self._page_key(page)]
            receipts = decode_receipts(self._open_page)
            self._open_count = len(receipts)
            for receipt in receipts:
                self._index.add(receipt.digest, page)
        self._open_declarations = page_declarations(self._open_page)

    def locate(self, digest: bytes, now_s: float) -> Receipt | list[str]:
        """Return an uncommitted receipt, or else the keys of the pages that may contain it, newest first."""
        if now_s >= self._unexpired_until_s and not self._of_events:
            self.expire(now_s)
        if receipt := self._uncommitted.get(digest):
            return receipt
        pages = self._index.pages(digest)
        return [self._page_key(page) for page in reversed(pages)] if pages else []

    def expires_s(self, digest: bytes) -> float:
        """Return when the newest committed receipt with a digest expires, or infinity if there is nothing to renew."""
        pages = self._index.pages(digest)
        if not pages or digest in self._uncommitted:
            return inf
        return next(each.expires_s for each in reversed(self._directory.blocks) if each.first_page <= pages[-1])

    def add(self, receipts: Sequence[Receipt]) -> None:
        """Make the receipts of an outcome visible to the key's next handlers."""
        for receipt in receipts:
            self._uncommitted[receipt.digest] = receipt

    def changes(self, receipts: Sequence[Receipt], now_s: float, limits: PageLimits) -> list[Put]:
        """Return the writes, at most `RECEIPT_WRITES`, by which a commit stores receipts that have been added."""
        if now_s >= self._unexpired_until_s and not self._of_events:
            self.expire(now_s)
        directory = self._directory
        before = (len(directory.blocks), directory.open_page)
        writes = [] if self._has_open_block(now_s, limits) else self._start_block(now_s, limits)
        writes.append(self._append(receipts, now_s))
        if len(self._open_page) >= limits.page_bytes:
            self._close_page()
        if before != (len(directory.blocks), directory.open_page):
            # The directory never expires, so that no page number is used twice.
            writes.append(Put(self._key, directory.SerializeToString()))
        return writes

    @property
    def has_expired_entries(self) -> bool:
        """Whether `deletions` has more to delete."""
        return bool(self._directory.expired)

    def deletions(self, most: int, keep_s: float) -> list[Put | Delete]:
        """Return the writes that delete up to `most` expired entries and record their deletion."""
        expired = self._directory.expired
        keys: list[str] = []
        while expired and len(keys) < most:
            if expired[0].end > expired[0].first:
                expired[0].end -= 1
                keys.append(self._page_key(expired[0].end))
            else:
                keys.append(self._index_key(expired.pop(0).first))
        ttl_s = min(FORGOTTEN_S, ceil(keep_s * BLOCK_SHARE))  # The markers must not outweigh short-lived receipts.
        return [*(Delete(key, ttl_s=ttl_s) for key in keys), Put(self._key, self._directory.SerializeToString())]

    def committed(self, receipts: Sequence[Receipt]) -> None:
        """Release the memory of receipts, which can be read from their page from here on."""
        for receipt in receipts:
            if self._uncommitted.get(receipt.digest) is receipt:  # A newer one may have replaced it.
                del self._uncommitted[receipt.digest]

    def _has_open_block(self, now_s: float, limits: PageLimits) -> bool:
        blocks = self._directory.blocks
        # A block that lasts longer comes from a clock that was ahead, or from a release with a longer retention.
        longest_s = limits.keep_s * (1 + BLOCK_SHARE) + CLOCK_TOLERANCE_S
        return (
            bool(blocks)
            and limits.keep_s <= blocks[-1].expires_s - now_s <= longest_s
            and blocks[-1].size < limits.block_bytes
            and len(self._unindexed_pages()) < BLOCK_PAGES
        )

    def _start_block(self, now_s: float, limits: PageLimits) -> list[Put]:
        blocks = self._directory.blocks
        writes: list[Put] = []
        if blocks:
            self._close_page()
            first_page = blocks[-1].first_page
            writes.append(self._put(self._index_key(first_page), self._index.encode(first_page), now_s))
        expires_s = now_s + limits.keep_s * (1 + BLOCK_SHARE)
        blocks.add(first_page=self._directory.open_page, expires_s=expires_s, size=OVERHEAD_BYTES)
        self._unexpired_until_s = -inf
        return writes

    def _append(self, receipts: Sequence[Receipt], now_s: float) -> Put:
        page = self._directory.open_page
        self._open_page += encode_receipts(receipts, self._open_declarations)  # Concatenation merges protobuf messages.
        self._open_count += len(receipts)
        for receipt in receipts:
            self._index.add(receipt.digest, page)
        return self._put(self._page_key(page), self._open_page, now_s)

    def _put(self, key: str, value: bytes, now_s: float) -> Put:
        """Return a write that expires with the last block."""
        ttl_s = max(1, ceil(self._directory.blocks[-1].expires_s - now_s))
        return Put(key, value, ttl_s=None if self._of_events else ttl_s)

    def _close_page(self) -> None:
        if self._open_page:
            self._directory.blocks[-1].size += OVERHEAD_BYTES + len(self._open_page) + INDEX_BYTES * self._open_count
        self._directory.open_page += 1
        self._open_page = b""
        self._open_count = 0
        self._open_declarations = []

    def expire(self, now_s: float) -> None:
        """Forget the expired blocks, which need not be the oldest."""
        blocks = self._directory.blocks
        for number in reversed(range(len(blocks) - 1)):
            if blocks[number].expires_s <= now_s:
                self._drop(blocks[number].first_page, blocks[number + 1].first_page)
                del blocks[number]
        # The last block must outlast the others, because it marks the pages that have no stored index.
        if len(blocks) == 1 and blocks[0].expires_s <= now_s:
            self._close_page()
            self._drop(blocks[0].first_page, self._directory.open_page)
            del blocks[0]
        self._unexpired_until_s = min((each.expires_s for each in blocks if each.expires_s > now_s), default=inf)

    def _drop(self, first_page: int, end_page: int) -> None:
        self._index.drop(first_page, end_page)
        if self._of_events:
            self._directory.expired.add(first=first_page, end=end_page)
