"""The middleware of a durable method, which has two jobs.

It wraps the method in each *run* of a turn, in whichever process that happens. It also *checks* each caller before
anything is stored or read. A check ends as soon as the middleware calls its handler. Both jobs share one stack of
middleware, and thus its state, so the context says what the innermost handler must do.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any, NamedTuple

from google.protobuf.message import Message

from ..errors import HandlerFailed

type TurnHandler = Callable[[Any, Any], Awaitable[Message | None]]
"""Takes the request and the `Context`, whose module depends on this one."""


class MiddlewareCall:
    """One call of a durable method's middleware. It is the attribute `middleware_call` of the context.

    Attributes:
        handler: The innermost handler.
        is_request: Whether the call checks a request. A run and a reader are no new work.
        is_overdue: Whether the middleware `deadline` has cancelled a run.
    """

    def __init__(self, handler: TurnHandler, *, is_request: bool = False) -> None:
        self.handler = handler
        self.is_request = is_request
        self.is_overdue = False

    def progress(self) -> int:
        """Return a number that grows with each step, message and chunk of a run."""
        return 0

    def excluding_waits(self, timeout: asyncio.Timeout, seconds: float) -> AbstractContextManager[None]:
        """Stop an active timeout while the turn waits, and give it `seconds` again after the wait."""
        del timeout, seconds
        return nullcontext()


class TurnMiddleware(NamedTuple):
    """The middleware of one durable method.

    Attributes:
        handler: The middleware around `innermost`.
        is_custom: Whether the application has written some of the middleware, which may then refuse callers or change
            replies.
    """

    handler: TurnHandler
    is_custom: bool


def middleware_call_of(ctx: object) -> MiddlewareCall | None:
    """Return None unless the context belongs to a durable method."""
    call = getattr(ctx, "middleware_call", None)
    return call if isinstance(call, MiddlewareCall) else None


async def innermost(message: Message, ctx: object) -> Message | None:
    """The handler that the middleware of a durable method wraps."""
    if (call := middleware_call_of(ctx)) is None:
        raise HandlerFailed(
            "a middleware replaced the context. Pass on the context that it receives.", error_type="TypeError"
        )
    return await call.handler(message, ctx)
