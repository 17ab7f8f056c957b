"""The middleware that makes each call of a handler atomic, and that lets a repetition take the place of the call."""

from __future__ import annotations

from copy import deepcopy
from typing import Any, cast

from google.protobuf.message import Message

from ..agents._handler_context import Context
from ..agents._middleware import Handler, built_in
from ._context import EntityContext


def noting_reply(handler: Handler) -> Handler:
    """Keep the handler's reply for a receipt, because the application's middleware may change it for this sender."""

    async def call(message: Any, ctx: Context) -> Message | None:
        changes = cast("EntityContext[Any]", ctx)._transaction  # pyright: ignore[reportPrivateUsage]
        if changes.request_identity is None:
            return await handler(message, ctx)
        changes.has_custom_middleware = True
        changes.handler_reply = None
        reply = await handler(message, ctx)
        if not changes.has_handler_replied and isinstance(reply, Message):
            changes.handler_reply = deepcopy(reply)
        changes.has_handler_replied = True
        return reply

    return call


@built_in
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
