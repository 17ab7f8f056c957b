"""Runs the `@on_final_failure` hooks of an event or a reminder in a transaction of its key.

The caller commits that transaction together with the key's move past the failed work, so the state changes once.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from ..agents._agent_and_node_views import AgentView
from ..agents._repetition._model import CallRecord
from ..agents._repetition._stored_records import StoredRecords
from ..messaging._encoding._idempotency import Attempt
from ..observability._log_fields import HANDLED
from ..runtime._durable._failure_hooks import FailureHooks, HookOutcome
from ._changes import Transaction
from ._context import EntityContext
from ._machine import Lane
from ._transactions import Transactions
from ._undoing import rolling_back
from ._workers import KeyedEventWorker


class _PersistentRecords:
    """A `RecordStore` that waits for the broker, as all writes of an entity do."""

    def __init__(self, records: StoredRecords, transactions: Transactions) -> None:
        self._records = records
        self._persist = transactions.persist
        self.record = records.record
        self.predecessors = records.predecessors

    async def save(self, record: CallRecord) -> None:
        await self._persist(partial(self._records.save, record))


async def run_key_hooks(
    host: AgentView,
    transactions: Transactions,
    lane: Lane,
    worker: KeyedEventWorker,
    names: Sequence[str],
    begin: Callable[[], Transaction],
    records: StoredRecords,
    error: Exception,
) -> tuple[HookOutcome, Transaction | None]:
    """Return how the hooks have ended, and their open transaction if they have succeeded."""
    await transactions.persist(records.begin_hook)
    store = _PersistentRecords(records, transactions)
    hooks = FailureHooks(host, names, store, records.origin, records.work.generation)
    handler = host.guarded(rolling_back(hooks.call), worker.spec)
    succeeded: list[Transaction] = []

    async def attempt(ids: Attempt) -> None:
        transaction = begin()
        before = transaction.entry
        transaction.use_hook_ids(ids)
        transaction.records = records
        transaction.has_more_methods = True  # `save_checkpoint` must not finish the event before its letter is stored.
        context_type: type[EntityContext[Any]] = transaction.context_type or EntityContext
        ctx = context_type(host, transaction.inbound, (lane.history.begun, True), transaction)
        HANDLED.set(ctx)
        try:
            await handler(worker.parse(transaction.inbound, 0), ctx)
            transaction.has_more_methods = False
            transaction.prepare()
        except Exception:
            transactions.end(lane)
            raise
        transaction.close()
        hooks.has_changed_state = transaction.has_changed(before)
        succeeded.append(transaction)

    transactions.in_hook.add(lane)
    try:
        outcome = await hooks.run(error, attempt)
    finally:
        transactions.in_hook.discard(lane)
    assert isinstance(outcome, HookOutcome)
    return outcome, next(iter(succeeded), None)
