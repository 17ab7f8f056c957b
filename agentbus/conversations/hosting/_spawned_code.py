"""Distinguishes the code of a node or a tool from the tasks and threads that this code has started.

Those may run in another order when their node or tool is repeated. Each task and thread has a copy of the context
variables, and only the context that has set a variable can reset it.
"""

from __future__ import annotations

from contextvars import ContextVar, Token
from dataclasses import dataclass


@dataclass(slots=True)
class _Start:
    """The start of a node or a tool. A blocking function has no token, because the framework moves it to a thread."""

    token: Token[None] | None


_start: ContextVar[_Start | None] = ContextVar("agentbus_hosted_start", default=None)
_probe: ContextVar[None] = ContextVar("agentbus_hosted_probe")


def mark_start(*, is_blocking: bool = False) -> None:
    """Record that a node or a tool runs in the current context."""
    _start.set(_Start(None if is_blocking else _probe.set(None)))


def is_blocking() -> bool:
    """Return whether the running node or tool is a blocking function."""
    return (start := _start.get()) is not None and start.token is None


def is_spawned() -> bool:
    """Return whether the calling code runs in a task or a thread that an asynchronous node or tool has started."""
    start = _start.get()
    if start is None or start.token is None:
        return False
    try:
        _probe.reset(start.token)
    except ValueError, RuntimeError:  # The second means that the node is using the token in another thread.
        return True
    start.token = _probe.set(None)
    return False
