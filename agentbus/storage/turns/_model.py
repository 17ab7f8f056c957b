"""The errors and the state of durable turns.

Journals store the name of this module with the class of a step's error, so the errors must stay here.
"""

from dataclasses import dataclass
from typing import Literal, cast

from ..._support._failure_classification import FATAL
from ...errors import AgentBusError, Conflict, DeadlineExceeded, HandlerFailed, Refused, StorageFailed, TurnCancelled

SILENT_S = 10.0
"""Seconds without a heartbeat from a turn's process after which another process takes over."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TurnState[R]:
    """A durable turn at one moment. See `Node.turn_state`.

    Attributes:
        agent: The agent that runs the turn.
        status: ``waiting`` until a process starts the turn, and then ``running`` until it ends, even without a host.
        parts: The chunks so far. `Node.follow` with ``after=len(parts)`` reads the rest.
        error: The error of a failed or cancelled turn, or else None.
    """

    agent: str
    status: Literal["waiting", "running", "completed", "failed", "cancelled"]
    parts: tuple[R, ...]
    error: Exception | None = None


class TurnLost(Conflict):
    """Another process took over the turn while this process was stalled, or the turn was cancelled.

    Nothing was stored, and the handler is cancelled in this process.
    """


class TurnNotFound(AgentBusError):
    """No turn with this id has started, or its journal was removed.

    A journal is kept for at least an hour after its turn ends.

    `Node.follow` also raises this error for a turn that is still waiting for a process after 15 s. Such a turn is not
    lost, and runs later.
    """

    retryable = True
    code = 404


class TurnInterrupted(DeadlineExceeded):
    """The process that ran a durable turn is gone, and no other process continued the turn within 60 s.

    The turn has not failed. It continues when a node hosts its agent again.

    Unlike other `DeadlineExceeded` errors, this error is not retryable.

    Remedy:
        If the request has an ``id=``, send it again with the same id. Otherwise, a new request would do the work twice,
        so read the answer later with `Node.follow`, or end the turn with `Node.cancel`.

    Attributes:
        turn: the turn's id.
    """

    retryable = False

    def __init__(self, text: str = "", *, turn: str = "") -> None:
        super().__init__(text)
        self.turn = turn


def cancelled() -> TurnCancelled:
    """Return the error of a cancelled turn."""
    return TurnCancelled("the turn was cancelled")


def too_late_to_cancel() -> Refused:
    """Return the error for the cancellation of a turn whose hook may be in the middle of a refund."""
    return Refused(
        "the turn was not cancelled, because it has failed and its @on_final_failure hook has started. The turn is "
        "listed as failed when the hook has ended."
    )


def not_from_schedule(agent: str, method: str) -> Refused:
    """Return the error for a request to a `cron` method."""
    return Refused(f"only its schedule starts {agent}.{method}. Add an @rpc to start the work by hand.")


def withdrawn() -> StorageFailed:
    """Return the error of a turn that was ended before any process had claimed it."""
    return StorageFailed(
        "the turn was not accepted, because the storage did not respond or the agent's process was lost. The handler "
        "has not run and never will. Send the request again."
    )


def died() -> HandlerFailed:
    """Return the error of a turn that no process could finish."""
    error = HandlerFailed(
        "too many processes have died or lost access to the broker during this turn. Check whether its handler crashes "
        "the process, and whether the servers were overloaded",
        error_type="Lost",
    )
    setattr(error, FATAL, True)  # A durable handler that has called the turn must not reopen it.
    return error


def dropped() -> HandlerFailed:
    """Return the error of a waiting turn whose event is no longer in the log."""
    return HandlerFailed(
        "the log dropped the request of this turn while the turn was waiting, for example after `agentbus durable rm` "
        "or with drop_unfinished=True. Check the turn's finished steps with `agentbus turn show`, because a new "
        "request can repeat them.",
        error_type="Lost",
    )


def missing(turn: str) -> TurnNotFound:
    """The error for a turn whose journal is not there."""
    return TurnNotFound(
        f"turn {turn!r} has not started, or its journal was removed. A journal is kept for at least an hour after "
        "its turn ends. Pass the id= of the request, or the `id` attribute of its stream. For a submitted turn that "
        "may not have started, use its handle from turn()."
    )


def reasons_of(error: BaseException, *, with_contexts: bool = False) -> list[BaseException]:
    """Return an error with its causes and its members."""
    found = [error]
    for each in found:
        members = cast("BaseExceptionGroup[BaseException]", each).exceptions if isinstance(each, ExceptionGroup) else ()
        related = (each.__cause__ or (each.__context__ if with_contexts else None), *members)
        found += (other for other in related if other is not None and not any(other is known for known in found))
    return found
