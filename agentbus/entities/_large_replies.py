"""Stores the replies that do not fit into a page of receipts.

Such a reply is written in parts before the commit of its receipt, which holds only the reply's hash. The hash also
names the parts, so a copy that has lost the partition cannot replace them with another reply. The parts outlive their
receipt, and simply expire if the commit fails. The chunks of `_chunks` differ in that a commit deletes them.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from hashlib import blake2b
from math import ceil

from ..errors import StorageFull
from ..storage import Put
from ..storage._bucket_reserve import OVERHEAD_BYTES
from ._model import Receipt, inline_bytes
from ._receipt_book import BLOCK_SHARE, directory_key
from ._store import EntityStore

COMMIT_S = 60.0
"""The time that is allowed between storing the parts and committing their receipt, besides a share of the retention."""


class LargeReplies:
    """The large replies of one entity class. `keep_s` is the retention of its receipts.

    Attributes:
        part_bytes: The size of a part, which is also the largest reply that stays in its receipt.
    """

    def __init__(self, store: EntityStore, keep_s: float) -> None:
        self._store = store
        self._ttl_s = ceil(keep_s * (1 + 2 * BLOCK_SHARE) + COMMIT_S)
        self.part_bytes = inline_bytes(store.transport.max_payload)

    async def detach(self, partition: int, receipt: Receipt) -> Receipt | None:
        """Store the reply of a receipt if it is large. Return the receipt to commit, or None if there is no room."""
        reply = receipt.reply
        if len(reply) <= self.part_bytes:
            return receipt
        starts = range(0, len(reply), self.part_bytes)
        detached = replace(receipt, reply=blake2b(reply, digest_size=16).digest(), parts=len(starts))
        size = len(reply) + OVERHEAD_BYTES * len(starts)
        reserve = self._store.bucket.reserve
        # The room is taken at once, because the first parts of a reply that does not fit would fill the bucket.
        if not await reserve.try_take(size, self._store.bucket.now()):
            self._store.note_no_room()
            return None
        try:
            for key, start in zip(_part_keys(partition, detached), starts, strict=True):
                await self._store.put(Put(key, reply[start : start + self.part_bytes], ttl_s=self._ttl_s))
        except StorageFull:
            return None
        finally:
            reserve.release(size)
        return detached

    async def attach(self, partition: int, receipt: Receipt) -> Receipt | None:
        """Return a stored receipt with its whole reply, or None if a part has expired."""
        if not receipt.parts:
            return receipt
        found = await self._store.persist(partial(self._store.read, _part_keys(partition, receipt)))
        parts = [each.body for each in found if each is not None and each.body]
        return replace(receipt, reply=b"".join(parts), parts=0) if len(parts) == receipt.parts else None


def _part_keys(partition: int, receipt: Receipt) -> list[str]:
    return [f"{directory_key(partition)}.reply.{receipt.reply.hex()}.{number}" for number in range(receipt.parts)]
