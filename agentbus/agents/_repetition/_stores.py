"""Keeps the records of calls between the attempts at a piece of work."""

from __future__ import annotations

from typing import Protocol

from ._model import CallRecord


class RecordStore(Protocol):
    """The records of one piece of work, including those of its steps and tool calls.

    Attributes:
        predecessors: With identities, the agents that have signed the records of earlier attempts. Their events with
            chosen ids count as this attempt's own. Such an agent could also skip an event by recording a position for
            it, so this gives it no further power.
    """

    predecessors: frozenset[str]

    def record(self, path: str) -> CallRecord:
        """Return the record with this path, which is empty in a first attempt."""
        ...

    async def save(self, record: CallRecord) -> None:
        """Return once every successor can read the record. Raises `StorageFailed`, `NotConnected`."""
        ...


class LocalRecords:
    """The records of work that only this process repeats, as the middleware `retry` does."""

    def __init__(self) -> None:
        self.predecessors: frozenset[str] = frozenset()
        self._records: dict[str, CallRecord] = {}

    def record(self, path: str) -> CallRecord:
        """See `RecordStore`."""
        if path not in self._records:
            self._records[path] = CallRecord(path)
        return self._records[path]

    async def save(self, record: CallRecord) -> None:
        """See `RecordStore`."""
        record.changed.clear()
