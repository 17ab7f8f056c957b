"""Runs a handler as a recorded attempt, if its message has an id."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from weakref import WeakKeyDictionary

from google.protobuf.message import Message

from .._handler_context import Context
from .._middleware import Handler
from ._recorded_attempt import RecordedAttempt
from ._stores import LocalRecords

_TEMPORARY: WeakKeyDictionary[object, dict[str, LocalRecords]] = WeakKeyDictionary()


def recorded(handler: Handler) -> Handler:
    """Wrap a handler and its middleware."""

    def call(message: Message, ctx: Context) -> Awaitable[Message | None]:
        ids = ctx._durable_attempt()  # pyright: ignore[reportPrivateUsage]
        if ids is None:
            return handler(message, ctx)
        records = _TEMPORARY.setdefault(asyncio.get_running_loop(), {}).setdefault(ids.origin, LocalRecords())
        attempt = RecordedAttempt(records, "", ctx.clock, ctx._remaining_s)  # pyright: ignore[reportPrivateUsage]
        return _run(attempt, partial(handler, message, ctx), ctx)

    return call


async def _run(
    attempt: RecordedAttempt, handler: Callable[[], Awaitable[Message | None]], ctx: Context
) -> Message | None:
    try:
        reply = await attempt.run(handler)
    except Exception:
        ctx._attempt_ended(has_effect=attempt.record.has_effect, has_failed=True)  # pyright: ignore[reportPrivateUsage]
        raise
    ctx._attempt_ended(has_effect=attempt.record.has_effect, has_failed=False)  # pyright: ignore[reportPrivateUsage]
    return reply
