"""One transaction of a checkpointed agent."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from .._changes import Transaction, delivery_mark
from .._events import LogEvent
from .._model import KeyEntry, Receipt

if TYPE_CHECKING:
    from ._snapshot_transactions import SnapshotTransactions


class SnapshotTransaction(Transaction):
    """A transaction whose state is in the agent's object.

    Attributes:
        event: The event that it handles, until `save_checkpoint` has finished that event.
        result: The snapshot after the handler, or None while there is none.
        shares_snapshot: Whether the event stays unsaved, so that there is no `result`.
    """

    owner: SnapshotTransactions
    event: LogEvent | None = None
    result: bytes | None = None
    shares_snapshot = False
    _calls_begun = 0
    _savepoint: KeyEntry | None = None

    def event_receipt(self, digest: bytes) -> Receipt:
        return Receipt(digest, delivery_mark(self.inbound))

    def savepoint(self) -> KeyEntry:
        if self.is_void or self.owner.live.is_damaged:  # Middleware must not call the handler again.
            self.is_void = True
            raise asyncio.CancelledError
        self._calls_begun += 1
        self.owner.live.begin_attempt(is_first=self._calls_begun == 1)
        if self._calls_begun == 1:
            return self.entry
        self._savepoint = KeyEntry()
        return self._savepoint

    def roll_back(self, entry: KeyEntry, events: int = 0, live: int = 0) -> None:
        is_partial = entry is self._savepoint
        if self.is_saved and not is_partial:
            events, live = 0, 0
        super().roll_back(self.entry, events, live)
        self.result = None
        self.shares_snapshot = False
        self.owner.roll_back(self, to_savepoint=is_partial)

    def prepare(self) -> None:
        if self.is_void or self.owner.live.is_damaged:
            self.is_void = True
            raise asyncio.CancelledError
        super().prepare()
        if not self.has_more_methods:
            self.shares_snapshot = self.owner.may_share_snapshot(self)
            if not self.shares_snapshot:
                self.take_snapshot()

    def take_snapshot(self) -> None:
        """Set `result` and `entry`. Raises `PayloadTooLarge`, and the errors of the agent's `snapshot`."""
        self.shares_snapshot = False
        self.result = self.owner.checked_snapshot()
        self.entry = self.owner.entry_of(self.result)

    def has_changed(self, before: KeyEntry) -> bool:
        has_new_state = self.result is not None and self.result != self.owner.live.saved
        return has_new_state or self.is_saved or bool(self.events or self.live)

    def _unfinished_state(self) -> object:
        try:
            return self.owner.live.snapshot()
        except Exception:  # The state of a running handler may not be serializable, and then counts as changed.
            return object()

    def continue_after_save(self) -> None:
        """Clear the committed effects, so that the rest of the handler does not commit them again."""
        self.events = []
        self.live = []
        self.receipts = []
        self.event = None
        self.result = None
        self._savepoint = None
        self.is_saved = True
        self.closed = False
