"""The middleware that makes each call of a handler atomic."""

from __future__ import annotations

from copy import deepcopy
from typing import Any, cast

from google.protobuf.message import Message

from ..agents._handler_context import Context
from ..agents._middleware import Handler
from ._context import EntityContext


def rolling_back(handler: Handler) -> Handler:
    """Undo a failed call before any middleware can repeat the call or ignore its error.

    This is the innermost middleware, so it also replaces the handler of a repeated request with the stored result.
    """

    async def call(message: Any, ctx: Context) -> Message | None:
        changes = cast("EntityContext[Any]", ctx)._transaction  # pyright: ignore[reportPrivateUsage]
        changes.reached_handler = True
        if isinstance(changes.stored_result, Exception):
            raise changes.stored_result
        if changes.stored_result is not None:
            return deepcopy(changes.stored_result)  # Middleware may change the reply.
        entry = changes.savepoint()
        events = len(changes.events)
        live = len(changes.live)
        try:
            return await handler(message, ctx)
        except BaseException:
            changes.roll_back(entry, events, live)
            raise

    return call
