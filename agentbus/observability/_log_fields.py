"""Names the agent, the message and the trace in the lines that a handler logs.

A worker only notes which message it handles. The ids are formatted when a line is logged, which most messages never
cause. The note is a context variable, so it reaches the tasks and threads that the handler starts.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Protocol


class HandledMessage(Protocol):
    """The part of `Context` that appears in logs."""

    @property
    def me(self) -> str: ...
    @property
    def message_id(self) -> str: ...
    @property
    def trace(self) -> str: ...


HANDLED: ContextVar[HandledMessage | Callable[[], HandledMessage] | None] = ContextVar("agentbus_message", default=None)
"""The context of the running handler, or a function that returns it."""


def log_fields() -> dict[str, str]:
    """Return the ``agent``, ``message_id`` and ``trace_id`` of the running handler, for a logging setup of your own.

    `configure` adds these fields to each line by itself. The result is empty outside handlers, and has only ``agent``
    in a periodic method or a hook. A handler's tasks and ``ctx.work`` functions have its fields too, but may have only
    ``agent`` if they first log during a burst of live events.

    In structlog, add the processor ``lambda logger, method, event: log_fields() | event``. In ``logging``, give your
    handler a filter that runs ``vars(record).update(log_fields() | vars(record))`` and returns True.
    """
    handled = HANDLED.get()
    if handled is None:
        return {}
    ctx = handled() if callable(handled) else handled
    fields = {"agent": ctx.me, "message_id": ctx.message_id, "trace_id": ctx.trace[3:35]}
    return {name: value for name, value in fields.items() if value}
