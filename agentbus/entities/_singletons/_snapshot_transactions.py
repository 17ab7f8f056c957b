"""The transactions of a checkpointed agent, whose state is a snapshot of the user's object.

Each transaction ends with a snapshot, with one exception. A snapshot of a large state costs far more than an event, so
consecutive events share the snapshot that their commit takes. Until that commit, the events are *unsaved*. They have no
outcome, and the record lists them as unhandled. If the next event fails, the agent can only roll back to the snapshot
from before all unsaved events. Those events then run again, and are saved before the failed event is retried.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial

from ...agents._agent_and_node_views import AgentView
from ...errors import Conflict, PayloadTooLarge, error_text
from ...messaging._encoding._inbound_message import Inbound
from .._changes import Transaction
from .._events import LogEvent
from .._machine import Lane, Outcome
from .._model import ABSENT, MAX_STATE_BYTES, KeyEntry, OutgoingEvent, Receipt
from .._receipt_store import ReceiptStore
from .._request_receipts import unfinished_receipt
from .._store import EntityStore
from .._transactions import Transactions
from .._types import RecordedTypes
from ._committed_state import CommittedState
from ._context import CheckpointContext
from ._live_state import LiveState
from ._snapshot_transaction import SnapshotTransaction

MAX_UNSAVED_BYTES = 256 << 10
"""The maximum total size of the outgoing events and receipts of all unsaved events, which share one outcome."""
MIXED_SAVE_S = 60.0

Then = Callable[[Exception | None], None]


@dataclass(slots=True)
class _UnsavedEvents:
    """The unsaved events, and their effects apart from the state."""

    handled: list[LogEvent] = field(default_factory=list[LogEvent])
    events: list[OutgoingEvent] = field(default_factory=list[OutgoingEvent])
    receipts: list[Receipt] = field(default_factory=list[Receipt])
    callbacks: list[Then] = field(default_factory=list[Then])
    size: int = 0


class SnapshotTransactions(Transactions):
    """The transactions of one term. `attach` must be called before the first handler starts.

    Attributes:
        suspects_until: Up to this sequence number, each event takes its own snapshot, to isolate the failing event.
        last_event: The highest sequence number of an event whose handler has started.
    """

    context_type = CheckpointContext
    live: LiveState
    committed_state: CommittedState
    _lane: Lane
    _step: Callable[[Lane], None]
    _version: int

    def __init__(
        self,
        host: AgentView,
        types: RecordedTypes,
        store: EntityStore,
        receipts: ReceiptStore,
        request_commit: Callable[[], None],
    ) -> None:
        super().__init__(host, types, store, receipts, request_commit)
        self._store = store
        self._unsaved = _UnsavedEvents()
        self._failed_at = 0  # the sequence number of the last event whose failure has undone unsaved events
        self.suspects_until = 0
        self.last_event = 0
        self._is_commit_waiting = False  # whether a commit has found a running handler, and could take no snapshot
        self._is_idle = asyncio.Event()
        self._is_idle.set()

    def attach(
        self, lane: Lane, step: Callable[[Lane], None], committed: CommittedState, live: LiveState, version: int
    ) -> None:
        """Connect the pinned lane with an instance of the agent. `step` continues the lane."""
        self._lane = lane
        self._step = step
        self.committed_state = committed
        self.live = live
        self._version = version

    def entry_of(self, state: bytes) -> KeyEntry:
        return KeyEntry(state, (), self._version)

    def checked_snapshot(self) -> bytes:
        """Return the current state. Raises `PayloadTooLarge`, and the errors of the agent's `snapshot`."""
        state = self.live.attributes.quick_snapshot()
        if len(state) > MAX_STATE_BYTES:
            raise PayloadTooLarge(
                f"the snapshot of {self._host.name!r} has {len(state):,} bytes, but the limit is {MAX_STATE_BYTES:,}. "
                "Reduce the state, or divide it among the keys of an Entity."
            )
        return state

    # -- one transaction -------------------------------------------------------------------------------------------

    def current(self, key: str, entry: KeyEntry) -> KeyEntry:
        return entry  # The object has the converted state.

    async def read_committed(self, key: str) -> KeyEntry:
        return ABSENT  # `CommittedState` supplies the state.

    def _transaction_type(self, lane: Lane) -> type[Transaction]:
        return SnapshotTransaction if lane is self._lane else Transaction

    def begin(self, lane: Lane, entry: KeyEntry, inbound: Inbound, time_s: float) -> Transaction:
        if lane is not self._lane:
            return super().begin(lane, entry, inbound, time_s)
        event = lane.events[0] if inbound.job is not None else None
        must_save = self._unsaved.handled and (event is None or event.sequence == self._failed_at)
        first = lane.first
        if must_save or self.live.is_stale or self.live.is_small:
            self._catch_up_with_object()
        assert lane.entry is not None
        transaction = super().begin(lane, lane.entry, inbound, time_s)
        assert isinstance(transaction, SnapshotTransaction)
        transaction.owner = self
        transaction.event = event
        if event is not None:
            self.last_event = max(self.last_event, event.sequence)
        transaction.is_void = lane.first != first
        self.live.transaction = transaction
        self._is_idle.clear()
        return transaction

    def was_attempted(self, sequence: int) -> bool:
        return sequence == self._failed_at  # The unsaved events before it have made no calls.

    def may_share_snapshot(self, transaction: SnapshotTransaction) -> bool:
        """Return whether an event may stay unsaved, in which case it runs again if a later event fails.

        That is not allowed for an event that has made calls, or has been attempted before.
        """
        event = transaction.event
        if event is None or self.live.is_small or self._is_commit_waiting or transaction.records is not None:
            return False
        size = self._unsaved.size + sum(each.size for each in transaction.events)
        has_failed = self._lane.history.begun or event.sequence == self._failed_at
        return not has_failed and event.sequence > self.suspects_until and size < MAX_UNSAVED_BYTES

    async def settle(self, lane: Lane, transaction: Transaction) -> bool:
        if not isinstance(transaction, SnapshotTransaction) or not transaction.shares_snapshot:
            return await super().settle(lane, transaction)
        transaction.close()
        if transaction.chosen_events:
            await self._skip_published_events(transaction)
        if self._unsaved.handled:
            return True
        # The first event takes the room for the next snapshot, which may be stored beside the last one.
        if await self.bucket_room.take_bytes(len(self.live.saved) + MAX_UNSAVED_BYTES, transaction.began_s):
            return True
        transaction.take_snapshot()
        return await super().settle(lane, transaction)

    def apply(self, lane: Lane, sequence: int, transaction: Transaction, respond: Then | None = None) -> None:
        if not isinstance(transaction, SnapshotTransaction):
            super().apply(lane, sequence, transaction, respond)
            return
        self._add(transaction, respond)
        self._end_transaction()

    def _add(self, transaction: SnapshotTransaction, respond: Then | None = None) -> None:
        unsaved = self._unsaved
        if transaction.event is not None:
            unsaved.handled.append(transaction.event)
            self._lane.set_unsaved(unsaved.handled)
        if transaction.live:
            respond = partial(self._publish_and_respond, transaction.live, respond)
        if respond is not None:
            unsaved.callbacks.append(respond)
        if transaction.events or transaction.receipts:
            unsaved.events += transaction.events
            unsaved.receipts += transaction.receipts
            unsaved.size += sum(each.size for each in (*transaction.events, *transaction.receipts))
            if transaction.receipts:
                self.receipts.add(self._lane.partition, transaction.receipts)
        if not transaction.shares_snapshot:
            self._add_outcome(transaction.result, transaction)
        self.request_commit()

    def _add_outcome(self, state: bytes | None, transaction: Transaction | None = None) -> None:
        """Queue the unsaved effects for the next commit, together with the state unless that is None."""
        unsaved = self._unsaved
        self._unsaved = _UnsavedEvents()
        self._is_commit_waiting = False
        self._lane.set_unsaved(())
        self._lane.add_outcome(
            unsaved.handled[0].sequence if unsaved.handled else 0,
            None if state is None else self.entry_of(state),
            unsaved.events or (),
            partial(_call_all, unsaved.callbacks) if unsaved.callbacks else None,
            unsaved.receipts or (),
            transaction and transaction.tick,
        )
        if state is not None:
            self.live.accept(state, is_current=transaction is None)

    def roll_back(self, transaction: SnapshotTransaction, *, to_savepoint: bool = False) -> None:
        """Undo the running transaction's changes to the object."""
        if self.live.transaction is not transaction:
            return
        self.live.roll_back(to_savepoint=to_savepoint)
        if self.live.is_damaged and (entry := self.entry_of(self.live.saved)) != self._lane.entry:
            self._lane.add_outcome(entry=entry)  # The next instance gets the earlier changes of other code.
            self.request_commit()
        if self._unsaved.handled and not to_savepoint:
            assert transaction.event is not None
            transaction.is_void = True
            self._repeat_unsaved(transaction.event.sequence)

    def _repeat_unsaved(self, failed_at: int) -> None:
        self._failed_at = failed_at
        self.receipts.withdraw(self._lane.partition, self._unsaved.receipts)
        self._unsaved = _UnsavedEvents()
        self._lane.repeat_unsaved()

    def end(self, lane: Lane) -> None:
        transaction = self.running.get(lane)
        super().end(lane)
        is_unfinished = transaction is self.live.transaction and lane not in self.bucket_room.waiting
        if isinstance(transaction, SnapshotTransaction) and is_unfinished:
            if transaction.result is None or transaction.result != self.live.saved:
                self.roll_back(transaction)
            self._end_transaction()

    def _end_transaction(self) -> None:
        self.live.end()
        self._is_idle.set()

    # -- commits ---------------------------------------------------------------------------------------------------

    def _catch_up_with_object(self) -> None:
        """Take a snapshot between two transactions, and save the unsaved events with it."""
        if self.live.is_damaged:
            return
        try:
            state = self.checked_snapshot()
        except Exception as error:
            self._snapshot_failed(error)
        else:
            if self._unsaved.handled:
                self._add_outcome(state)
            else:
                self.live.accept(state)

    def _snapshot_failed(self, error: Exception) -> None:
        """Let each unsaved event take its own snapshot, so that the event which has caused the error fails alone."""
        if not self._unsaved.handled:
            cause = f"snapshot fails with {type(error).__name__}: {error_text(error)}"
            self.live.damage(cause, "check how hooks and background tasks change the state")
            return
        self.suspects_until = self._unsaved.handled[-1].sequence
        self.live.roll_back()
        self._repeat_unsaved(self.suspects_until)
        self._bus.loop.call_soon(self._step, self._lane)

    def prepare_commit(self) -> None:
        if self._unsaved.handled and self.live.transaction is None:
            self._catch_up_with_object()
        elif self._unsaved.handled:
            self._is_commit_waiting = True

    async def committed(self, lane: Lane) -> None:
        self.prepare_commit()
        await super().committed(lane)

    def commit_ended(self, outcomes: Sequence[Outcome]) -> None:
        for outcome in outcomes:
            if outcome.entry is not None:
                self.committed_state.state = outcome.entry.state

    async def save_transaction(self, transaction: SnapshotTransaction) -> None:
        """Commit the running handler's effects so far. Its message then counts as handled."""
        if transaction.has_more_methods:  # The event is finished only when its last method has run.
            return
        transaction.prepare()
        if transaction.shares_snapshot:
            transaction.take_snapshot()
        if transaction.request_identity is not None and not transaction.is_saved:
            transaction.receipts.append(unfinished_receipt(transaction.request_identity))
        if not await self.settle(self._lane, transaction):
            transaction.closed = False
            raise self._store.full_error()
        if transaction.event is not None:
            self._lane.finish(transaction.event.sequence)
        self._add(transaction)
        transaction.continue_after_save()
        await self._commit_or_raise()

    async def save_outside(self) -> None:
        """Commit the changes of code outside the handlers. Raises `TimeoutError`, `StorageFull` and `Conflict`."""
        lane = self._lane
        await self._separate_from_handler()
        if self.live.transaction is None:
            self._catch_up_with_object()
        entry = self.entry_of(self.live.saved)
        if entry != lane.entry and not self.live.is_damaged:
            if not await self.bucket_room.take(lane, entry, (), self._bus.loop.time()):
                raise self._store.full_error()
            lane.add_outcome(entry=self.entry_of(self.live.saved))
        if lane.uncommitted or self.live.is_damaged or not lane.partition.held:
            await self._commit_or_raise()

    async def _separate_from_handler(self) -> None:
        """Wait only if the changes are mixed with a handler's, because the handler may be waiting for the caller."""
        try:
            async with asyncio.timeout(MIXED_SAVE_S):
                while self.live.transaction is not None and not self.live.includes_other_changes():
                    await self._is_idle.wait()
        except TimeoutError:
            raise TimeoutError(
                f"save_checkpoint has waited {MIXED_SAVE_S:g} s for a handler of {self._host.name!r} to end, because "
                "it must not save that handler's unfinished changes. If the handler is waiting for a lock that this "
                "task holds, save after releasing the lock."
            ) from None

    async def _commit_or_raise(self) -> None:
        partition = self._lane.partition
        if partition.held and not self.live.is_damaged:
            await self.committed(self._lane)
        if not partition.held or self.live.is_damaged:
            error = Conflict(
                f"this copy cannot save the state of {self._host.name!r}, because it no longer holds that state. "
                "Let this error propagate. The next holder continues from the last commit."
            )
            error.retryable = True
            raise error


def _call_all(callbacks: Sequence[Then], error: Exception | None) -> None:
    for callback in callbacks:
        callback(error)
