"""Runs a handler as a recorded attempt, if its message has an id."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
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
        return attempt.run(partial(handler, message, ctx))

    return call
