"""Runs the `@on_final_failure` hook of a turn, before the journal's end lets anybody retry that turn."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from google.protobuf.message import Message

from ..agents._behavior_collection import failure_hook_of
from ..agents._behavior_specs import TURNS_OF, is_cron_request
from ..agents._cross_thread_calls import in_loop
from ..agents._handler_context import Context, host_of
from ..agents._instance_behaviors import definition_of
from ..agents._repetition._codec import encode_changes
from ..agents._repetition._model import HOOK_PATH, CallRecord
from ..errors import PayloadTooLarge
from ..messaging._encoding._idempotency import Attempt, WorkOrigin, turn_origin
from ..messaging._encoding._serialization import full_name
from ..runtime._durable._durable_worker import DurableWorker
from ..runtime._durable._failure_hooks import FailureHooks, HookOutcome, with_ids
from ..runtime._durable._held_events import job_of
from ._codec import TurnAsked, not_retryable
from ._journal_writer import TurnJournal
from ._machine import CallsChanged, TurnEnded
from ._reopening import is_undone_by_hook
from ._replay_state import ReplayState


class _HookContext(Context):
    """Like the context of the turn's handler, it describes the request instead of the event that has delivered it."""

    __slots__ = ("_asked",)

    def __init__(self, ctx: Context, asked: TurnAsked, request: Any, ids: Attempt) -> None:
        assert ctx._inbound is not None
        super().__init__(ctx._host, with_ids(ctx._inbound, ids), 0, ctx._attempt)
        self._asked = asked
        if is_cron_request(full_name(request)):
            self._due = request.due_s, request.occurrences

    @property
    def sender(self) -> str:
        return self._asked.sender

    @property
    def sender_key(self) -> bytes:
        return self._asked.sender_key

    @property
    def sender_epoch(self) -> int:
        return self._asked.sender_epoch

    @property
    def message_id(self) -> str:
        return self._asked.id

    @property
    def topic(self) -> str:
        return ""


class _HookRecords:
    """The `RecordStore` of a hook. Unlike `JournalRecords`, it works after the handler has ended."""

    def __init__(self, ctx: Context, journal: TurnJournal, replay: ReplayState) -> None:
        self._port = host_of(ctx).port
        self._journal = journal
        self._replay = replay
        self.record = replay.record
        self.predecessors: frozenset[str] = frozenset()  # A turn stays with one agent name.

    async def save(self, record: CallRecord) -> None:
        await in_loop(self._port, partial(self._save, record))

    async def _save(self, record: CallRecord) -> None:
        if self._replay.ended is None:  # The hook may have left a task behind.
            self._journal.add(CallsChanged(encode_changes(record)))
            record.changed.clear()
            await self._journal.stored()


async def run_turn_hook(
    ctx: Context,
    asked: TurnAsked,
    behavior: str,
    request: Message,
    journal: TurnJournal,
    replay: ReplayState,
    end: TurnEnded,
) -> TurnEnded:
    """Run the hook of a failed turn, and return the journal's last entry."""
    assert end.failure is not None
    host = host_of(ctx)
    worker = host.workers[TURNS_OF + behavior]
    inbound = ctx._inbound  # pyright: ignore[reportPrivateUsage]
    assert isinstance(worker, DurableWorker)
    assert inbound is not None
    store = _HookRecords(ctx, journal, replay)
    hook = failure_hook_of(definition_of(host.agent), behavior)
    hooks = FailureHooks(host, [hook] if hook else [], store, _origin(ctx, asked))

    async def call(ids: Attempt) -> AsyncIterator[None]:
        hook_ctx = _HookContext(ctx, asked, request, ids)
        yield await hooks.call(request, hook_ctx, asked.submission.id or asked.receipt.id)

    async def attempt(ids: Attempt) -> None:
        # The hook counts its own crashes. The turn's event may have no attempt left for them.
        await worker.restart_attempts(job_of(inbound))
        async for _ in host.replies(call(ids)):  # Like the turn, the hook only reads a checkpointed agent's state.
            pass

    try:
        outcome = await hooks.run(end.failure, attempt)
    except PayloadTooLarge as error:
        outcome = hooks.abandon(end.failure, error)
    assert isinstance(outcome, HookOutcome)
    with suppress(PayloadTooLarge):
        await store.save(replay.record(HOOK_PATH))
    if outcome.error is not end.failure:
        end = TurnEnded(outcome.error, is_final=False)
    return replace(end, failure=not_retryable(outcome.error)) if is_undone_by_hook(replay) else end


def _origin(ctx: Context, asked: TurnAsked) -> WorkOrigin:
    if asked.receipt.key:
        return turn_origin(asked.receipt.key)
    return WorkOrigin(asked.key_origin) or ctx._key_source().origin  # pyright: ignore[reportPrivateUsage]
