"""The entries of stores, and the changes of a commit. Frozen values."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Protocol


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """The value of a key, or its deletion.

    Attributes:
        key: the key.
        value: bytes; empty for a deletion.
        revision: the number of the write in its store: it grows with every write, of whatever key.
        deleted: whether the write was a deletion; only `Store.watch` tells those.
    """

    key: str
    value: bytes
    revision: int
    deleted: bool = False


@dataclass(frozen=True, slots=True)
class Put:
    """A value to be written in a commit.

    Attributes:
        key: the key.
        value: bytes.
        expected: only if this is the revision of the key's last write, 0 if it has none. None: in any case.
        ttl_s: whole seconds that it lives. None: for ever.
    """

    key: str
    value: bytes
    expected: int | None = None
    ttl_s: float | None = None


@dataclass(frozen=True, slots=True)
class Delete:
    """A key to be deleted in a commit. `expected` as of `Put`; `ttl_s`: whole seconds after which the deletion itself
    is forgotten, None for never."""

    key: str
    expected: int | None = None
    ttl_s: float | None = None


class Store(Protocol):
    """Keys and values. Keys are tokens of ``[A-Za-z0-9_=/-]`` joined by dots; patterns have NATS's wildcards.

    Every method raises `StorageFailed` when the store does not answer in time, and `SubjectError` for a bad key.
    """

    @property
    def max_value(self) -> int:
        """Bytes: the largest value."""
        ...

    async def get(self, key: str) -> Entry | None:
        """The entry of a key; None if there is none, or it was deleted."""
        ...

    async def revision(self, key: str) -> int:
        """The revision of the key's last write, a deletion too; 0 if there is none."""
        ...

    async def put(self, key: str, value: bytes, *, ttl_s: float | None = None) -> int:
        """Writes in any case; returns the revision."""
        ...

    async def create(self, key: str, value: bytes, *, ttl_s: float | None = None) -> int:
        """Writes where nothing stands. Raises `Conflict` where something does."""
        ...

    async def update(self, key: str, value: bytes, revision: int, *, ttl_s: float | None = None) -> int:
        """Writes if `revision` is that of the key's last write. Raises `Conflict` if it is not."""
        ...

    async def delete(self, key: str, *, revision: int | None = None) -> int:
        """Deletes, if `revision` is that of the last write where one is given; returns the deletion's own revision.
        Raises `Conflict`."""
        ...

    async def commit(self, changes: Sequence[Put | Delete]) -> tuple[int, ...]:
        """Does all of the changes or none; returns their revisions, which are adjacent. Raises `Conflict`."""
        ...

    async def entries(self, pattern: str = ">") -> tuple[Entry, ...]:
        """The entries of the matching keys, in the order of their revisions."""
        ...

    async def keys(self, pattern: str = ">") -> tuple[str, ...]:
        """The keys that match and have a value, sorted."""
        ...

    def watch(
        self, pattern: str = ">", *, after: int | None = None
    ) -> AbstractAsyncContextManager[AsyncIterator[Entry]]:
        """Changes as they come, deletions among them.

        Args:
            pattern: of keys.
            after: begin with the first change above this revision. None: begin with the present entries.
        """
        ...
