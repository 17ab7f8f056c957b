"""Finds the reminders of all entities in the simulated broker, even those that no running copy has loaded."""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from heapq import heappop, heappush
from math import inf

from .._support._storage_defaults import ENTITY_PREFIX
from ..entities._codec import DUE
from ..entities._model import one_key_prefix
from ..storage.leases._leader_election import BUCKET
from ..transports.memory._stream import MemoryStream


class PendingReminders:
    """Follows the stored indexes of reminders. An entry is identified by its stream's name and its sequence number.

    Attributes:
        overdue: The entries whose time has come, but whose handlers have not been committed.
    """

    def __init__(self) -> None:
        self.overdue: list[tuple[str, int]] = []
        self._future: list[tuple[float, str, int]] = []  # a heap, by due time
        self._positions: dict[str, int] = {}  # the last sequence number that was read from each stream

    @property
    def next_s(self) -> float:
        """The Unix time of the next reminder that is not due yet, or infinity."""
        return self._future[0][0] if self._future else inf

    def update(self, streams: Iterable[MemoryStream], clock_s: float) -> None:
        """Read the new entries, and forget the entries that were replaced."""
        buckets = {each.spec.name: each for each in streams if _index_of(each.spec.name)}

        def is_current(name: str, sequence: int) -> bool:
            return name in buckets and buckets[name].get(sequence) is not None

        for name, bucket in buckets.items():
            if self._positions.get(name) == bucket.last_sequence:
                continue
            patterns = [f"{subject.removesuffix('>')}{_index_of(name)}" for subject in bucket.spec.subjects]
            for entry in bucket.since(patterns, self._positions.get(name, 0)):
                if len(entry.body) == DUE.size:
                    heappush(self._future, (DUE.unpack(entry.body)[0], name, entry.sequence))
            self._positions[name] = bucket.last_sequence
        while self._future and (self.next_s <= clock_s or not is_current(*self._future[0][1:])):
            self.overdue.append(heappop(self._future)[1:])
        self.overdue = [each for each in self.overdue if is_current(*each)]


@lru_cache(maxsize=256)
def _index_of(stream: str) -> str:
    """Return the pattern of the keys that index reminders in a stream, or an empty string."""
    if f"_{ENTITY_PREFIX}" in stream:
        return "due.>"
    return f"{one_key_prefix('*')}due.>" if stream.endswith(f"_{BUCKET}") else ""
