"""Postpones the creation of a `RecordedAttempt` until its handler makes a call, which most handlers never do."""

from __future__ import annotations

import sys
from collections.abc import Callable, Coroutine
from threading import Lock
from typing import Any, Protocol

from ._recorded_attempt import RecordedAttempt
from ._running import RUNNING, OutgoingCall

_creating = Lock()


class AttemptSource(Protocol):
    """The context of a handler."""

    def clock(self) -> float: ...


class PendingAttempt:
    """The `CallRecorder` of a handler. `create` receives the context and the Unix time of the attempt's start.

    Attributes:
        attempt: The attempt, once it exists.
        has_read_key: Whether the handler has read its key before that.
        has_failed: Whether the handler has failed before that. A task that it has left behind can still make calls.
    """

    __slots__ = ("_create", "_ctx", "_started_s", "attempt", "has_failed", "has_read_key")

    def __init__[C: AttemptSource](self, ctx: C, create: Callable[[C, float], RecordedAttempt]) -> None:
        self._ctx: Any = ctx
        self._create: Callable[[Any, float], RecordedAttempt] = create
        self._started_s = ctx.clock()
        self.attempt: RecordedAttempt | None = None
        self.has_read_key = False
        self.has_failed = False

    @property
    def has_effect(self) -> bool:
        """See `CallRecord.has_effect`."""
        return self.has_read_key if self.attempt is None else self.attempt.record.has_effect

    def started(self) -> RecordedAttempt:
        """Return the attempt. Any thread may call this."""
        with _creating:
            if self.attempt is None:
                self.attempt = self._create(self._ctx, self._started_s)
                self.attempt.saves_positions |= self.has_failed
                if self.has_read_key:
                    self.attempt.key_was_read_earlier()
        return self.attempt

    def send[T](self, call: OutgoingCall[T]) -> Coroutine[Any, Any, T]:
        """See `CallRecorder`."""
        return (self.attempt or self.started()).send(call)

    def key_was_read(self) -> None:
        """See `CallRecorder`."""
        with _creating:
            if self.attempt is None and sys.exception() is None:
                self.has_read_key = True
                return
        self.started().key_was_read()


def running_attempt() -> RecordedAttempt | None:
    """Return the attempt of the running handler, step or tool call."""
    running = RUNNING.get()
    if isinstance(running, PendingAttempt):
        return running.started()
    return running if isinstance(running, RecordedAttempt) else None
