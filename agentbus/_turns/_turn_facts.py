"""Adds small entries and the records of messages to the journal of a running turn."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any

from google.protobuf.message import Message

from .._concurrency._tasks import spawn
from ..agents._cross_thread_calls import in_loop, is_elsewhere
from ..agents._handler_context import Context, host_of
from ..agents._repetition._codec import encode_changes
from ..agents._repetition._comparison import payload_digest
from ..agents._repetition._model import CallRecord
from ..agents._repetition._stop_errors import STOPPED
from ..errors import PayloadTooLarge
from ..peers import PeerId
from ._codec import TurnAsked
from ._journal_writer import LARGEST, TurnJournal
from ._machine import HAD_EFFECT, CallsChanged, Entry, StepFinished, StepId
from ._replay_state import ReplayState
from ._waiting import ParkableContext, TurnWaits

WHOLE_MESSAGES_BYTES = LARGEST // 4
"""A larger journal records only the digests of further messages, so that it has room for the results."""


class TurnFacts:
    """One run of a turn. The parts of `StepRunner` refer to this object, which avoids a cycle.

    Args:
        ctx, asked: The event that has delivered the turn.

    Attributes:
        stop_error: The error that ends the turn whatever the handler does, because it cannot be repeated safely.
        own_ids: The ids of the turn's event and, unless the request has chosen it, of the turn.
        started_s: The Unix time at which this run has started.
        stored_s: The Unix time at which the turn's event was stored.
    """

    def __init__(
        self, ctx: Context, asked: TurnAsked, journal: TurnJournal, replay: ReplayState, waits: TurnWaits
    ) -> None:
        self.ctx = ctx
        self.port = host_of(ctx).port
        self.turn = asked.id
        self.journal = journal
        self.replay = replay
        self.waits = waits
        self.clock = ctx.clock
        self.began_in_format_8 = asked.receipt.began_in_format_8
        self.own_ids = (ctx.message_id, asked.id) if asked.confirms_errors else (ctx.message_id,)
        self.started_s = ctx.clock()
        self.stored_s = (ctx.delivery and ctx.delivery.stored_s) or self.started_s
        self.stop_error: Exception | None = None
        self._held_events: set[asyncio.Task[Any]] = set()

    def stop(self, error: Exception) -> Exception:
        """Stop the turn, and return the error to raise."""
        setattr(error, STOPPED, True)
        self.stop_error = self.stop_error or error
        return self.stop_error

    def raise_if_over(self) -> None:
        """Raise an exception if this run may no longer start a step, or store a result or a chunk."""
        self.waits.raise_if_over()
        if self.stop_error is not None:
            raise self.stop_error

    def add(self, entry: Entry) -> None:
        """Add an entry that the next step depends on. Raises `PayloadTooLarge`."""
        self.journal.add(entry)
        self.replay.read(entry)

    def record(self, entry: Entry) -> None:
        """Add a small entry to the journal from any thread, without waiting for the write."""
        if is_elsewhere(self.port):
            self.port.bus.loop.call_soon_threadsafe(self.record, entry)
        elif self.replay.ended is None:  # A tool's thread may outlive the turn.
            self.replay.read(entry)
            with suppress(PayloadTooLarge):  # The next result reports the full journal.
                self.journal.add(entry)

    def after_result[T](self, send: Callable[[], Coroutine[Any, Any, T]]) -> Coroutine[Any, Any, T]:
        """Send a message that is not a step, once the last step's result is stored. Raises journal errors."""
        return self._send_later(send) if self.journal.has_unstored_result or self._held_events else send()

    async def _send_later[T](self, send: Callable[[], Coroutine[Any, Any, T]]) -> T:
        await in_loop(self.port, self.journal.result_stored)
        return await send()

    def publish[T](self, send: Callable[[Message], Coroutine[Any, Any, T]], event: Message) -> Coroutine[Any, Any, T]:
        """Like `after_result`, for a live event, which is also sent if nobody awaits the call."""
        if not (self.journal.has_unstored_result or self._held_events) or is_elsewhere(self.port):
            return send(event)  # Another thread repeats its call in the node's loop.
        task = spawn(self._send_later(partial(send, copy(event))), f"{self.ctx.me}: event", expected=Exception)
        self._held_events.add(task)
        task.add_done_callback(self._held_events.discard)
        return asyncio.wait_for(task, None)

    def record_effect(self, fact: StepId = HAD_EFFECT) -> None:
        """Record an effect that no step of the application covers, so that a failure of the turn is listed."""
        if not self.replay.has_finished(fact):
            self.record(StepFinished(fact, b""))


class JournalRecords:
    """The `RecordStore` of a turn."""

    def __init__(self, facts: TurnFacts) -> None:
        self._facts = facts
        self.predecessors: frozenset[str] = frozenset()  # A turn stays with one agent name.

    def record(self, path: str) -> CallRecord:
        """See `RecordStore`."""
        return self._facts.replay.record(path)

    async def save(self, record: CallRecord) -> None:
        """See `RecordStore`. Also raises `PayloadTooLarge`."""
        await in_loop(self._facts.port, partial(self._save, record))

    async def _save(self, record: CallRecord) -> None:
        if self._facts.waits.has_ended:  # A task that a step has left behind may still send messages.
            return
        if self._facts.journal.stored_bytes > WHOLE_MESSAGES_BYTES:
            for call in record.changed:
                call.payload = min(call.payload, payload_digest(call.payload), key=len)
        self._facts.journal.add(CallsChanged(encode_changes(record)))
        record.changed.clear()
        await self._facts.journal.stored()


class JournaledContext(ParkableContext):
    """A context whose handler has a journal. It is the base of `TurnContext`.

    A step returns before its result is stored, and runs again after a crash. No message may therefore overtake the
    result. The messages that are steps wait for their own records, and this class holds back the other messages.
    """

    __slots__ = ("facts",)
    facts: TurnFacts

    def publish(self, message: Message, **options: Any) -> Coroutine[Any, Any, Any]:  # pyright: ignore[reportIncompatibleMethodOverride]
        send = partial(super().publish, **options)
        return send(message) if options.get("durable") else self.facts.publish(send, message)

    async def send(self, message: Message, *, to: str, budget: str = "") -> None:
        await self.facts.after_result(partial(super().send, message, to=to, budget=budget))

    async def accuse(self, agent: PeerId | str, kind: str, evidence: str = "") -> None:
        await self.facts.after_result(partial(super().accuse, agent, kind, evidence))

    def _request_with_id(self, *arguments: Any) -> Coroutine[Any, Any, Any]:  # pyright: ignore[reportIncompatibleMethodOverride]
        """The requests of agentbus itself, such as a cancellation, are not steps."""
        return self.facts.after_result(partial(super()._request_with_id, *arguments))
