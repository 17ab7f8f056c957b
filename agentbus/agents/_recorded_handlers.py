"""Runs a handler as a recorded attempt, if its work may be repeated."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

from google.protobuf.message import Message

from .._support._variable_block import VariableBlock
from ..messaging._durable._records._scope import REQUESTS
from ._handler_context import Context
from ._middleware import Handler
from ._repetition._decisions import DECISION, Decision
from ._repetition._pending_attempt import PendingAttempt
from ._repetition._recorded_attempt import RecordedAttempt
from ._repetition._running import RUNNING
from ._repetition._stored_records import StoredRecords
from ._repetition._stores import LocalRecords


def recorded(handler: Handler) -> Handler:
    """Wrap a handler and its middleware."""

    def call(message: Message, ctx: Context) -> Awaitable[Message | None]:
        if not ctx._is_repeatable():
            return handler(message, ctx)
        if (records := ctx._earlier_records()) is not None:
            return _run_repetition(handler, message, ctx, records)
        return _run_first(handler, message, ctx)

    return call


async def run_recorded[T](ctx: Context, origin: str, function: Callable[[RecordedAttempt, int], Awaitable[T]]) -> T:
    """Run work that a request's handler identifies itself, such as another agent's tool call.

    Args:
        function: Receives the attempt, and `WorkRecords.generation`, with which it must salt its ids and its key.
    """
    records = StoredRecords(ctx._port(), REQUESTS, origin)
    return await _run_stored(ctx, records, "", lambda attempt: function(attempt, records.work.generation))


async def _run_first(handler: Handler, message: Message, ctx: Context) -> Message | None:
    """This is `RecordedAttempt.run`, except that a handler without calls creates no attempt."""
    pending = PendingAttempt(ctx, _first_attempt)
    before = RUNNING.set(pending)
    try:
        try:
            reply = await handler(message, ctx)
        except Exception as error:
            pending.has_failed = True
            if pending.attempt is not None:
                await _finish_first(ctx, pending.attempt, error)
            raise
        if pending.attempt is not None:
            await _finish_first(ctx, pending.attempt, None)
    except Exception:
        # After an unknown earlier attempt, the caller must keep its record, so that its retry is not sent as a first.
        records = None if pending.attempt is None else ctx._first_records()
        is_superseded = records is not None and records.is_superseded
        ctx._attempt_ended(has_effect=pending.has_effect or is_superseded, has_failed=True)
        raise
    finally:
        try:  # noqa: SIM105 - This runs for each message.
            RUNNING.reset(before)
        except ValueError:  # The garbage collector closes an abandoned handler in another context.
            pass
    ctx._attempt_ended(has_effect=pending.has_effect, has_failed=False)
    return reply


def _first_attempt(ctx: Context, started_s: float) -> RecordedAttempt:
    store = ctx._first_records() or LocalRecords()
    attempt = RecordedAttempt(store, ctx._record_path(), ctx.clock, ctx._remaining_s)
    attempt.began_earlier(started_s)
    return attempt


async def _finish_first(ctx: Context, attempt: RecordedAttempt, error: Exception | None) -> None:
    records = ctx._first_records()
    try:
        await attempt.finish(error)
    finally:
        if records is not None and attempt.stop_error is not None:
            await records.stopped()
    if records is not None and error is None:
        records.succeeded()


async def _run_repetition(handler: Handler, message: Message, ctx: Context, records: StoredRecords) -> Message | None:
    def call(_: RecordedAttempt) -> Awaitable[Message | None]:
        if generation := records.work.generation:
            ctx._salt_ids(records.origin, f"generation {generation}")
        return handler(message, ctx)

    path = ctx._record_path()
    try:
        reply = await _run_stored(ctx, records, path, call)
    except Exception:
        ctx._attempt_ended(has_effect=not records.is_known or records.record(path).has_effect, has_failed=True)
        raise
    ctx._attempt_ended(has_effect=records.record(path).has_effect, has_failed=False)
    return reply


async def _run_stored[T](
    ctx: Context, records: StoredRecords, path: str, function: Callable[[RecordedAttempt], Awaitable[T]]
) -> T:
    decision = Decision.parse(ctx._decision())
    attempt = None
    try:
        await records.begin(decision)
        attempt = RecordedAttempt(records, path, ctx.clock, ctx._remaining_s)
        with VariableBlock(DECISION, decision):
            result = await attempt.run(partial(function, attempt))
        if records.stop_error is not None:  # The handler has caught it.
            raise records.stop_error
    except Exception as error:
        if (stop_error := records.stop_error or (attempt and attempt.stop_error)) is not None:
            await records.stopped()
            if stop_error is not error:
                raise stop_error from None
        raise
    records.succeeded()
    return result
