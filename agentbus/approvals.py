"""Human approval of calls: the `Question`, and the protocols of an approval desk, which asks people to decide.

A node holds back a call that needs approval, and asks the desk (see `agentbus.security.approvals`). The desk decides
who may approve the call, and verifies the answer. Tool calls of language models use the same desk.

An approval is identified by a name such as ``"payments"``. `two_of` combines several names into one string, such as
``"two_of.treasurer.auditor"``.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Protocol, Self, runtime_checkable

from . import _upward as upward
from .errors import AgentBusError, DefinitionError, Refused, error_text
from .users import NO_CLAIM, UserClaim

__all__ = ["ApprovalDesk", "KeepingDesk", "two_of"]

TWO_OF = "two_of"


def two_of(*names: str) -> str:
    """Require two different people to approve a call.

    With ``@rpc(..., approval=two_of("treasurer", "auditor", "chair"))``, they must approve under two different names
    from this list. One rejection refuses the call.

    A person who may approve everything still counts as one person, and so do two keys whose enrolments have the same
    name. In this example, the `ApprovalDecided` event has the topic ``two_of.treasurer.auditor.chair``, and contains
    the signed answers of everyone who approved.

    Raises:
        DefinitionError: There are fewer than two names, or a name is repeated.
    """
    valid = all(isinstance(name, str) and "." not in name for name in names)  # pyright: ignore[reportUnnecessaryIsInstance]
    if not valid or len(set(names)) < max(2, len(names)):
        given = ", ".join(map(repr, names))
        raise DefinitionError(
            f"two_of({given}): write two or more different names, as in two_of('treasurer', 'auditor')"
        )
    return ".".join((TWO_OF, *names))


def names_of(approval: str) -> tuple[str, ...]:
    """Return the names that `two_of` combined, or the single name of any other approval."""
    first, *names = approval.split(".")
    return tuple(names) if first == TWO_OF and names else (approval,)


def asks_for(when: Callable[[Any], object] | None, call: object, log: upward.FilteringBoundLogger) -> bool:
    """Whether a call needs approval. It always does if there is no `when` predicate, or if the predicate raises."""
    if when is None:
        return True
    try:
        return bool(when(call))
    except Exception as error:
        log.warning("when= has failed, so a person is asked", error=f"{type(error).__name__}: {error_text(error)}")
        return True


@dataclass(frozen=True, slots=True, kw_only=True)
class Question:
    """A call that is waiting for human approval.

    Attributes:
        approval: The name of the approval, as in ``@rpc(..., approval="payments")``.
        agent, behavior: The agent, and the method or tool that is called.
        sender: The caller. It is empty for a plain NATS client.
        message_id: The id in the form ``sender:epoch:sequence``. It is empty for a plain NATS client.
        type: The full protobuf name of the request.
        payload: The serialized request.
        wait_s: Seconds until the caller stops waiting, or None if that is unknown.
        origin: The sender of the first message in the chain that caused the call, or empty if that is unknown. The
            caller claims this value, and it is not verified.
        causes: The known ids of the messages in that chain, oldest first.
        user: The end user for whom the call will run. An approval counts only for this user.
        on_id: The desk calls this function with the id under which people see the question, as soon as it has one.
    """

    approval: str
    agent: str
    behavior: str
    sender: str
    message_id: str
    type: str
    payload: bytes
    wait_s: float | None
    origin: str = ""
    causes: tuple[str, ...] = ()
    user: UserClaim = NO_CLAIM
    on_id: Callable[[str], object] = field(default=str, compare=False, repr=False)


class AwaitedApproval(str):
    """The name of an approval that a person is asked for, together with the id of the question.

    A turn's journal stores only the name.
    """

    question_id: str

    def __new__(cls, name: str, question_id: str = "") -> Self:
        self = super().__new__(cls, name)
        self.question_id = question_id
        return self


def question_of(approval: str) -> str:
    """Return the question's id of an `AwaitedApproval`, or an empty string for a plain name."""
    return approval.question_id if isinstance(approval, AwaitedApproval) else ""


Settle = Callable[[AgentBusError | None], None]
"""Receives the outcome of a question: None if the call is approved, or the error to send to the caller."""


@runtime_checkable
class ApprovalDesk(Protocol):
    """An agent that asks people for approval. Its node consults it for each call that needs an approval."""

    def ask_approval(self, question: Question, settle: Settle) -> Callable[[], None]:
        """Ask for approval, and call `settle` once from the event loop, now or later. This method must not block.

        Returns:
            A function that withdraws the question, after which `settle` is not called.
        """
        ...


@runtime_checkable
class KeepingDesk(Protocol):
    """An approval desk whose questions and answers survive restarts."""

    async def keep_asking(self, question: Question, call: str, asked: Callable[[], object]) -> None:
        """Wait until the call is approved. An answer that was given to the same call earlier counts once.

        Args:
            question: The call that needs approval.
            call: An id that identifies the call when it is submitted again.
            asked: Called when people can see the question. It is not called if an earlier answer applies.

        Raises:
            Refused: A person rejected the call.
            DeadlineExceeded: No approver answered in time.
            Busy: The desk is closed, or too many calls are waiting.
        """
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class TurnCall:
    """A tool call of a durable turn.

    Attributes:
        key: The call's idempotency key, to which the approval belongs.
        repeatable: Whether an approval that has been used also counts for further attempts with this key.
        description: See `call` of `KeepingDesk.keep_asking`.
        agent, turn, event: The turn's agent, the turn's id, and the id of the event that started the turn.
    """

    key: str
    repeatable: bool
    description: str
    agent: str
    turn: str
    event: str


@dataclass(frozen=True, slots=True)
class UndecidedCall:
    """A stored call that people can answer for another `remaining_s` seconds."""

    question_id: str
    remaining_s: float


@dataclass(frozen=True, slots=True)
class SubmittedCall:
    """The fields of a stored `Question` that a later attempt at the same call may be unable to reproduce."""

    approval: str
    origin: str


class RepetitionRefused(Refused):
    """An approved call was interrupted and may have taken effect, and nobody has approved a second attempt."""


@runtime_checkable
class KeyedDesk(Protocol):
    """An approval desk that wakes a durable turn when its call is decided, so that the turn need not keep running."""

    def _longest_wait_s(self) -> float:
        """Return how long a call may wait for its approval."""
        ...

    async def _submitted(self, key: str, tool: str) -> SubmittedCall | None:
        """Return the stored call with this idempotency key. Raises `Busy`, and the errors of the storage."""
        ...

    async def _decision(self, question: Question, call: TurnCall) -> UndecidedCall | None:
        """Use the call's approval and return None, or store the call unless it is stored.

        Raises the errors of `KeepingDesk.keep_asking`, and those of the storage.
        """
        ...


class TurnDesk:
    """Gives tools the methods of a `KeyedDesk`, which are not part of the public interface of its agent."""

    def __init__(self, desk: KeyedDesk) -> None:
        self.longest_wait_s = desk._longest_wait_s  # pyright: ignore[reportPrivateUsage]
        self.submitted = desk._submitted  # pyright: ignore[reportPrivateUsage]
        self.decision = desk._decision  # pyright: ignore[reportPrivateUsage]
