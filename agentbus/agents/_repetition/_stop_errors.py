"""The errors with which agentbus stops work that it cannot repeat safely."""

from __future__ import annotations

from google.protobuf.message import Message
from google.protobuf.text_format import MessageToString

from ..._support._failure_classification import FATAL
from ..._support._simulation_hooks import report_stop
from ..._text._strings import clip
from ...errors import HandlerFailed
from ._comparison import recorded_message
from ._model import RecordedCall, Route

CANNOT_REPEAT = "CannotRepeat"
"""The `HandlerFailed.error_type` of stopped work."""
SHOWN_CHARACTERS = 300


def cannot_repeat(text: str) -> HandlerFailed:
    """Return the error of stopped work. No caller retries it."""
    error = HandlerFailed(text, error_type=CANNOT_REPEAT)
    setattr(error, FATAL, True)
    report_stop(error)
    return error


def undone_work(undo: str) -> HandlerFailed:
    """An earlier attempt has made the call `undo` while it handled an error."""
    return cannot_repeat(
        f"an earlier attempt may have undone its work with {undo}, so a retry would skip calls that no longer hold. "
        "Undo work in a durable turn, or return after the undo instead of raising an error."
    )


def undone_call(route: Route) -> HandlerFailed:
    """A retry repeats a call with a chosen id, which an earlier attempt may have undone."""
    return cannot_repeat(
        f"the retry repeats {route}, but an earlier attempt may have undone that call while it handled an error. "
        "Put ctx.delivery.attempt into both ids, or undo work in a durable turn."
    )


def differing_call(recorded: RecordedCall, route: Route, message: Message) -> HandlerFailed:
    """A retry makes a new call before it has repeated a recorded one."""
    earlier = recorded_message(recorded, message) if recorded.route.name == route.name else None
    return cannot_repeat(
        f"the retry makes a new call before it has repeated a recorded one. Recorded: {_shown(recorded.route, earlier)}"
        f". New: {_shown(route, message)}. Send the same content in each attempt, or pass id= if the call is new work."
    )


def skipped_call(recorded: RecordedCall) -> HandlerFailed:
    """A retry has repeated a call, and has then ended without a later one."""
    return cannot_repeat(
        f"the retry has ended without repeating {recorded.route}, with which an earlier attempt may have undone its "
        "work. Check the effects, and undo work in a durable turn."
    )


def _shown(route: Route, message: Message | None) -> str:
    if message is None:
        return str(route)
    return f"{route} {{{clip(MessageToString(message, as_one_line=True, as_utf8=True), SHOWN_CHARACTERS)}}}"
