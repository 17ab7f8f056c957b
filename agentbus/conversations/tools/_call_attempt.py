"""Runs one tool call as an attempt, with the call's key and the record of its earlier attempts."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager
from contextvars import ContextVar

from ..._lowlevel import CallKey, attempt_at, current_call, hosted_work_key
from ..._lowlevel.attempts import RecordedAttempt
from ._result_formatting import FailureText

CALL_ATTEMPT: ContextVar[RecordedAttempt | None] = ContextVar("agentbus_call_attempt", default=None)
"""The attempt at the call that is being made. It is None within the tool's own code, which may call other tools."""


class ToolFailed(Exception):
    """Stands for a failure that a tool has reported only as text."""


def record_path(key: str) -> str:
    """Return the path of the record that a call shares with its repetitions."""
    return f"call {key}"


def of_generation(key: CallKey, generation: int) -> CallKey:
    """Return another key for each time that an operator has declared an undone call to be new work."""
    return key.renamed(hosted_work_key(key.key, f"generation {generation}")) if generation else key


@contextmanager
def entered(attempt: RecordedAttempt, key: CallKey) -> Generator[CallKey]:
    """Run the block as a call."""
    before = CALL_ATTEMPT.set(attempt)
    try:
        with attempt_at(of_generation(key, attempt.record.generation)) as running, attempt.entered():
            yield running
    finally:
        CALL_ATTEMPT.reset(before)


def failure_of(result: str) -> Exception | None:
    """Return the error with which the attempt at a call has ended, given the text for the model."""
    return ToolFailed(result) if isinstance(result, FailureText) else None


def has_had_effect(attempt: RecordedAttempt, *, is_refused: bool) -> bool:
    """Return whether any attempt at a call may have had an effect. A refusal proves that the key has caused none."""
    record = attempt.record
    return any(call.has_effect for call in record.calls) if is_refused else record.has_effect


async def in_new_attempt[T](work: Callable[[], Awaitable[T]]) -> T:
    """Run a tool's function as a new attempt at the running call. An outage may cause several of these."""
    attempt = CALL_ATTEMPT.get()
    key = current_call()
    if attempt is None or key is None:
        return await work()
    before = CALL_ATTEMPT.set(None)
    try:
        with attempt_at(key):
            return await attempt.inner(attempt.record.path).run(work)
    finally:
        CALL_ATTEMPT.reset(before)
