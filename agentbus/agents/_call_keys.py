"""Gives each tool call one idempotency key, from which the ids of its requests and events are derived.

A tool receives the context of the handler that calls it, and several tools may run at once. The running call is
therefore in a context variable, which the tool's tasks and threads inherit.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import NamedTuple

from ..messaging._encoding._stable_ids import HandlerRun


class CallKey(NamedTuple):
    """The identity of one tool call.

    Attributes:
        key: The idempotency key, which is equal in each attempt.
        durable: Whether a durable turn, in this agent or in the calling agent, makes the call.
        repeatable: Whether an interrupted attempt may be repeated under its approval.
        ids: Numbers the requests and durable events of one attempt.
        resend_until_s: The loop time until which its requests wait for an agent that is not running.
    """

    key: str
    durable: bool
    repeatable: bool
    ids: HandlerRun
    resend_until_s: float = 0.0

    @classmethod
    def of(cls, key: str, *, durable: bool, repeatable: bool) -> CallKey:
        """Return a call whose ids depend only on its key."""
        return cls(key, durable, repeatable, HandlerRun("call", key, "", b""))


_running: ContextVar[CallKey | None] = ContextVar("agentbus_tool_call", default=None)

current_call = _running.get
"""Return the tool call that the current task is running, or None."""


@contextmanager
def attempt_at(call: CallKey) -> Generator[CallKey]:
    """Run the block as a new attempt at a call, whose requests and events get the ids of the earlier attempts."""
    attempt = call._replace(ids=call.ids.restarted())
    before = _running.set(attempt)
    try:
        yield attempt
    finally:
        _running.reset(before)
