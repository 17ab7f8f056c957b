"""Reports the outcome of each message of a failing agent, so that healing can tell its callers apart."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from google.protobuf.message import Message

from ...agents._handler_context import Context
from ...agents._middleware import Handler
from ...observability._counters import is_answer

OutcomeObserver = Callable[[str, str, bool], None]
"""Takes the name of the worker, the sender, and whether the handler has failed."""


@dataclass(frozen=True, slots=True)
class _ObservedHandler:
    handler: Handler
    name: str
    observer: OutcomeObserver

    async def __call__(self, message: Message, ctx: Context) -> Message | None:
        try:
            reply = await self.handler(message, ctx)
        except (Exception, asyncio.CancelledError) as error:
            self.observer(self.name, ctx.sender, not is_answer(error))
            raise
        self.observer(self.name, ctx.sender, False)
        return reply


def observed(handler: Handler, name: str, observer: OutcomeObserver | None) -> Handler:
    """Return a handler that reports only to this observer, or to none."""
    plain = handler.handler if isinstance(handler, _ObservedHandler) else handler
    return plain if observer is None else _ObservedHandler(plain, name, observer)
