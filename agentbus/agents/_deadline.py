"""The time of the request that is being handled. It ends all that its handler asks for, and the errors say so."""

from __future__ import annotations

from ..errors import AgentBusError, DeadlineExceeded

OVER_S = 0.01
"""Seconds: with no more than that left, the time of a request is over."""
_PASSED = (
    "the caller's own deadline has passed (ctx.deadline_s): work after the answer needs the node, or the ctx of an "
    "@every or @lifespan method"
)


def check(what: str, remaining_s: float | None, error: type[AgentBusError] = DeadlineExceeded) -> None:
    """Raises the error if the caller's own request leaves no time for a call. `remaining_s` is as for `explain`."""
    if remaining_s is not None and remaining_s <= 0:
        raise error(f"{what}: {_PASSED}")


def explain(error: BaseException, remaining_s: float | None) -> None:
    """Says in the text of a call's error that the time of the caller's own request has ended it, if it has.

    Args:
        error: what the call has ended with.
        remaining_s: seconds that the caller's own request has left now; None if it handles none.
    """
    if isinstance(error, DeadlineExceeded) and remaining_s is not None and remaining_s <= OVER_S:
        text = str(error)
        if _PASSED not in text:
            error.args = (f"{text}: {_PASSED}",)
