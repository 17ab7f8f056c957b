"""Finds the attempt that a task or a thread belongs to."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Protocol

from google.protobuf.message import Message

from ._gathered_answers import GatheredAnswers
from ._model import Route


@dataclass(frozen=True, slots=True)
class OutgoingCall[T]:
    """A request, a job or a durable event that has not been sent yet.

    Attributes:
        send: Takes the automatic id, and sends the given content.
        reply_type: Set for a request, whose recorded reply can replace the call.
        skip: Takes the automatic id of such a request without sending it, so that later equal requests keep theirs.
        answers: Set for a `gather` to named agents, whose recorded answers can replace some of its requests.
    """

    route: Route
    message: Message
    send: Callable[[Message], Coroutine[Any, Any, T]]
    reply_type: type[Message] | None = None
    skip: Callable[[Message], object] | None = None
    answers: GatheredAnswers | None = None


class CallRecorder(Protocol):
    """Receives the effects of running code. It is a `RecordedAttempt`, or the handler of a durable turn."""

    def send[T](self, call: OutgoingCall[T]) -> Coroutine[Any, Any, T]:
        """Record a call, and make it."""
        ...

    def key_was_read(self) -> None:
        """Register that the code has read ``ctx.idempotency_key``. Any thread may call this."""
        ...


RUNNING: ContextVar[CallRecorder | None] = ContextVar("agentbus_attempt", default=None)


def send_recorded[T](call: OutgoingCall[T]) -> Coroutine[Any, Any, T]:
    """Make a call through the running attempt, if there is one."""
    recorder = RUNNING.get()
    if recorder is None or is_internal(call.route.name):
        return call.send(call.message)
    return recorder.send(call)


def key_was_read() -> None:
    """See `CallRecorder`."""
    if (recorder := RUNNING.get()) is not None:
        recorder.key_was_read()


def is_internal(type_name: str) -> bool:
    """Return whether a message only does the work of agentbus itself. `Ask` runs the code of the application."""
    return type_name.startswith("agentbus.wire.") and type_name != "agentbus.wire.v1.Ask"
