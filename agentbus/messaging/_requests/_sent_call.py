"""Connects the record of a call with the code that sends the call and receives its reply."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from enum import IntEnum

from google.protobuf.message import Message

from ...transports._interface import Headers, Stored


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
        message: The content, if the record may set the attributes for an event.
        effect: The receiver's report, which is set before the call returns its reply or raises its error.
        receiver: The agent that has received a request. It is set at the same time, if it is known.
        published: Where an earlier attempt has stored the event, which is then not stored again.
        find_published: Returns that position for an event's id, if the record has the event under no other name.
        headers: The headers with which the event must be stored.
        predecessors: The agents that have made earlier attempts at this work, and may have published the event.
        needs_position: Whether the record must store the event's position as soon as it is known.
    """

    is_first: bool
    has_one_reply: bool
    failed_later: Callable[[], None]
    message: Message | None = None
    effect: ReplyEffect = ReplyEffect.POSSIBLE
    receiver: str = ""
    published: Stored | None = None
    find_published: Callable[[bytes], Stored | None] | None = None
    headers: Headers | None = None
    predecessors: frozenset[str] = frozenset()
    needs_position: bool = False


SENT_CALL: ContextVar[SentCall | None] = ContextVar("agentbus_sent_call", default=None)
"""The recorded call that is made in this context."""
