"""Calls that wait for a person: the question, and the Protocol of the desk that asks it.

A node holds such a call back (`runtime._approval_worker`) and asks a desk, `agentbus.security.approvals`. The desk
decides who may approve, and verifies it. Tools of language models wait for a desk, too
(`conversations.tools._approvals`). Pure.

An approval is a name such as ``"payments"``. `two_of` makes one of several, as text: ``"two_of.treasurer.auditor"``.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol, runtime_checkable

from . import _late as late
from .errors import AgentBusError, DefinitionError, said

__all__ = ["ApprovalDesk", "KeepingDesk", "Question", "Settle", "two_of"]

TWO_OF = "two_of"


def two_of(*names: str) -> str:
    """An approval to which two different people must agree, each by another of these approvals:
    ``@rpc(..., approval=two_of("treasurer", "auditor", "chair"))``. A no by any of them refuses the call.

    Raises:
        DefinitionError: fewer than two names, or one of them twice.
    """
    valid = all(isinstance(name, str) and "." not in name for name in names)  # pyright: ignore[reportUnnecessaryIsInstance]
    if not valid or len(set(names)) < max(2, len(names)):
        given = ", ".join(map(repr, names))
        raise DefinitionError(f"two_of({given}): write two or more different names, two_of('treasurer', 'auditor') say")
    return ".".join((TWO_OF, *names))


def names_of(approval: str) -> tuple[str, ...]:
    """The names in what `two_of` has made; else the approval itself."""
    first, *names = approval.split(".")
    return tuple(names) if first == TWO_OF and names else (approval,)


def asks_for(when: Callable[[Any], object] | None, call: object, log: late.FilteringBoundLogger) -> bool:
    """Whether a person has to agree to a call: always without `when`, and if that fails."""
    if when is None:
        return True
    try:
        return bool(when(call))
    except Exception as error:
        log.warning("when= has failed, so a person is asked", error=f"{type(error).__name__}: {said(error)}")
        return True


@dataclass(frozen=True, slots=True, kw_only=True)
class Question:
    """A call that waits for a person.

    Attributes:
        approval: the name of the approval, as in ``@rpc(..., approval="payments")``.
        agent, behavior: the agent and the method, or tool, that are called.
        sender: the requester; empty for a foreign client.
        message_id: ``sender:epoch:sequence``; empty for a foreign client's.
        type: the request's full protobuf name.
        payload: the request, serialized.
        wait_s: seconds until the requester stops waiting; None if it is not known.
        origin: for whom the work is done: the sender of the first message of the chain that led here; empty if it is
            not known. A claim of the sender.
        causes: the ids of the messages of that chain, the first one first, as far as they are known.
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


Settle = Callable[[AgentBusError | None], None]
"""Takes the outcome of a question: None for yes, or the error for the requester."""


@runtime_checkable
class ApprovalDesk(Protocol):
    """An agent that asks people. A node that hosts one asks it about each call that needs an approval."""

    def ask_approval(self, question: Question, settle: Settle) -> Callable[[], None]:
        """Asks, and calls `settle` once, now or later, from the event loop. Must not block.

        Returns:
            A function that withdraws the question. Then `settle` is not called any more.
        """
        ...


@runtime_checkable
class KeepingDesk(Protocol):
    """A desk that keeps questions and answers over restarts."""

    async def keep_asking(self, question: Question, call: str, asked: Callable[[], object]) -> None:
        """Returns when the call is approved. The answer that a person has given to the same call in the meantime
        counts, once.

        Args:
            question: the call.
            call: identifies it when it is asked about again.
            asked: called when people can see the question; never if an earlier answer counts.

        Raises:
            Refused: a person has said no.
            DeadlineExceeded: nobody has answered in time.
            Busy: the desk is closed, or too many calls wait.
        """
        ...
