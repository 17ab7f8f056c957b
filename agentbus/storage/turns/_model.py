"""What can go wrong with a turn that outlives its process."""

from __future__ import annotations

from ...errors import AgentBusError, Conflict, DeadlineExceeded, HandlerFailed

SILENT_S = 10.0
"""Seconds without a sign of its process after which another one goes on with a turn."""


class TurnLost(Conflict):
    """Another process has continued the turn while this one stood still, or the turn was cancelled. Nothing was stored,
    and the handler is cancelled here."""


class TurnNotFound(AgentBusError):
    """No turn of this id has begun, or its journal was removed. Journals are kept for an hour after the end of their
    turn, and for seven days at most."""

    retryable = True
    code = 404


class TurnInterrupted(DeadlineExceeded):
    """The process that served a durable turn is gone, and no other process has continued the turn within 60 s. The turn
    has not failed. It goes on when a node hosts its agent again.

    Remedy:
        Do not send the request again, because the work would be done twice. Read the answer later with `Node.follow`,
        or end the turn with `Node.cancel`.

    Attributes:
        turn: the turn's id.
    """

    retryable = False

    def __init__(self, text: str = "", *, turn: str = "") -> None:
        super().__init__(text)
        self.turn = turn


def cancelled() -> HandlerFailed:
    """The end of a turn that was cancelled."""
    return HandlerFailed("the turn was cancelled", error_type="Cancelled")


def died() -> HandlerFailed:
    """The end of a turn that nobody can finish."""
    return HandlerFailed("too many processes have died at this turn: look at what its handler does", error_type="Lost")


def missing(turn: str) -> TurnNotFound:
    """The error for a turn whose journal is not there."""
    return TurnNotFound(
        f"turn {turn!r} has not begun, or its journal was removed: that happens an hour after the end of a turn, or "
        "later, and seven days after its begin"
    )
