"""Keeps the committed entries of a partition's idle keys in memory. Does no I/O."""

from __future__ import annotations

from collections import OrderedDict

from ._model import KeyEntry

CACHED_KEYS = 2048
CACHED_BYTES = 4 << 20


class EntryCache:
    """Evicts the least recently used entry. An entry is either here or in its key's lane, so it is never stale."""

    def __init__(self) -> None:
        self._entries: OrderedDict[str, KeyEntry] = OrderedDict()
        self._bytes = 0

    def take(self, key: str) -> KeyEntry | None:
        """Remove and return the entry of a key whose lane opens."""
        entry = self._entries.pop(key, None)
        if entry is not None:
            self._bytes -= entry.size
        return entry

    def put(self, key: str, entry: KeyEntry) -> None:
        """Add the entry of a key whose lane closes."""
        if entry.size > CACHED_BYTES:  # `EntryReader` has its chunks.
            return
        self._entries[key] = entry
        self._bytes += entry.size
        while len(self._entries) > CACHED_KEYS or self._bytes > CACHED_BYTES:
            self._bytes -= self._entries.popitem(last=False)[1].size
