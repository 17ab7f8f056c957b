"""Connects the record of a call with the code that sends the call and receives its reply."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from enum import IntEnum


class ReplyEffect(IntEnum):
    """What the handler of a request has done. The values are those of `Signs.Note.effect`."""

    POSSIBLE = 0
    """It has had an effect, or the reply does not say."""
    NONE = 1
    """It has had no effect, and has left no receipt."""
    READ_ONLY = 2
    """It never has an effect, so each attempt of the caller asks it again."""


@dataclass(slots=True)
class SentCall:
    """A recorded call that is being sent.

    Attributes:
        is_first: Whether the record proves that the call has never been sent before.
        has_one_reply: Whether a single receiver replies, so that its report describes the whole call.
        failed_later: Registers that a streaming reply has failed after it had started.
        effect: The receiver's report, which is set before the call returns its reply or raises its error.
    """

    is_first: bool
    has_one_reply: bool
    failed_later: Callable[[], None]
    effect: ReplyEffect = ReplyEffect.POSSIBLE


SENT_CALL: ContextVar[SentCall | None] = ContextVar("agentbus_sent_call", default=None)
"""The recorded call that is made in this context."""
