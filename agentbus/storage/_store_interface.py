"""The `Store` interface, its entries and changes, and its guarantees.

* **Writes are compare-and-set** when a revision is given. Of all writers that expect the same revision, one succeeds
  and the others get `Conflict`. A lost acknowledgement never turns a success into a `Conflict`.
* **Reads see every acknowledged write**, or raise `StorageFailed`. Only a watch can lag.
* **A write that raises `StorageFailed`** may still be stored, but is never sent again after the call has ended.
* **A commit** is stored completely or not at all.
* **A watch** returns each change once, in revision order, and can resume from any revision. After the broker was
  restored from a backup, a watch returns the current values again, with lower revisions.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Protocol


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """The value of a key, or its deletion.

    Attributes:
        value: The value, which is empty for a deletion.
        revision: The number of the write (see `Store`).
        deleted: Whether the write was a deletion, which `watch` reports but `get` does not.
    """

    key: str
    value: bytes
    revision: int
    deleted: bool = False


@dataclass(frozen=True, slots=True)
class Put:
    """A write to pass to `Store.commit`.

    Attributes:
        expected: The revision that the key's last write must have, 0 if it must never have been written, or None for
            any.
        ttl_s: Whole seconds after which the value expires, or None for never.
    """

    key: str
    value: bytes
    expected: int | None = None
    ttl_s: float | None = None


@dataclass(frozen=True, slots=True)
class Delete:
    """A deletion to pass to `Store.commit`.

    Attributes:
        expected: The same as `Put.expected`.
        ttl_s: Whole seconds after which the deletion marker expires, or None for never.
    """

    key: str
    expected: int | None = None
    ttl_s: float | None = None


class Store(Protocol):
    """The interface of a key-value store.

    A key consists of tokens of ``[A-Za-z0-9_=/-]``, joined by dots. In a pattern, ``*`` matches one token and ``>``
    matches all remaining tokens, as in NATS. Each write gets a *revision*, which increases across all keys. Every
    method raises `StorageFailed` if the store does not respond in time, and `SubjectError` for an invalid key.
    """

    @property
    def max_value(self) -> int:
        """The maximum size of a value, in bytes."""
        ...

    async def get(self, key: str) -> Entry | None:
        """Return the entry of a key, or None if the key does not exist or was deleted."""
        ...

    async def revision(self, key: str) -> int:
        """Return the revision of the key's last write or deletion, or 0 if there is none."""
        ...

    async def put(self, key: str, value: bytes, *, ttl_s: float | None = None) -> int:
        """Write unconditionally, and return the new revision."""
        ...

    async def create(self, key: str, value: bytes, *, ttl_s: float | None = None) -> int:
        """Write a value only if the key has no value yet. Otherwise raise `Conflict`."""
        ...

    async def update(self, key: str, value: bytes, revision: int, *, ttl_s: float | None = None) -> int:
        """Write if the key's last write has this `revision`. Otherwise raise `Conflict`."""
        ...

    async def delete(self, key: str, *, revision: int | None = None) -> int:
        """Delete a key, and return the revision of the deletion.

        Raises `Conflict` if a given `revision` is not the key's last.
        """
        ...

    async def commit(self, changes: Sequence[Put | Delete]) -> tuple[int, ...]:
        """Apply all changes atomically, and return their consecutive revisions. Raises `Conflict`."""
        ...

    async def entries(self, pattern: str = ">") -> tuple[Entry, ...]:
        """Return the entries of the matching keys in revision order."""
        ...

    async def keys(self, pattern: str = ">") -> tuple[str, ...]:
        """Return the matching keys that have a value, sorted."""
        ...

    def watch(
        self, pattern: str = ">", *, after: int | None = None
    ) -> AbstractAsyncContextManager[AsyncIterator[Entry]]:
        """Stream the changes and deletions of the matching keys.

        Args:
            after: Start with the first change after this revision. With None, start with the current entries.

        Raises:
            Conflict: The store has lost the revision `after`, because it was restored from a backup.
        """
        ...
