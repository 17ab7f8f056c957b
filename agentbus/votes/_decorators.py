"""The decorators that mark a voter's opinions, and its reactions to decisions."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Coroutine
from typing import Any, Literal

from google.protobuf.message import Message

from .._lowlevel.decorators import check_brackets, check_method
from ..agents._handler_context import Context
from ..errors import DefinitionError
from ._charter import Charter, type_name_of
from ._decisions import Decision

type Opinion[A, T: Message | Charter] = Callable[[A, T, Context], Coroutine[Any, Any, bool | None]]
type Enactment[A, T: Message | Charter] = Callable[[A, Decision[T], Context], Coroutine[Any, Any, None]]
Method = tuple[type[Any], str]
"""A message class, and the name of the method that receives it."""
Handlers = dict[str, Method]
"""The method for each full type name."""

type Role = Literal["votes", "state", "effect"]

_MARKS = "__agentbus_votes__"
_REQUIRED: Any = None
"""The default of an argument whose absence needs a better explanation than a `TypeError` gives."""


def votes[T: Message | Charter, A](kind: type[T]) -> Callable[[Opinion[A, T]], Opinion[A, T]]:
    """Marks the method of a `Voter` that votes on one type of proposal.

    The method has the form ``async def name(self, proposal, ctx) -> bool | None``.

    It returns True for yes, False for no, and None to abstain. It is retried after an exception, and cancelled if the
    voting ends. It is not called for a message with unknown fields or enum values, which logs a warning.

    The method is called once for each open proposal, and several calls can run at once. The voter first enacts the
    decisions that the clerk had logged when it listed the proposal. To prevent a deadlock, it waits only 2 s while an
    `@enacts` method is itself waiting in `propose`. The voter's state and `Voter.charter` then lack the later
    decisions. A ``@votes(Charter)`` method is the exception. It is called only when `Voter.charter` is the charter that
    the proposal would replace. An `@enacts` method must not wait for this voter's vote in any other way.

    Args:
        kind: A message class, or `Charter`.
    """
    return _marker("votes", "votes", kind, "async def name(self, proposal, ctx) -> bool | None")


def enacts[T: Message | Charter, A](
    kind: type[T], *, replay: bool = _REQUIRED
) -> Callable[[Enactment[A, T]], Enactment[A, T]]:
    """Marks the method of a `Voter` that applies (*enacts*) accepted decisions of one type.

    The method has the form ``async def name(self, decision, ctx)``. See docs/guides/voting.md#applying-decisions.

    Decisions arrive one at a time, in order. After an exception, the method is called again, and later decisions wait.
    A type can have one method for each value of `replay`, and the effect runs first. A decision that cannot be decoded
    as `kind` is logged as an error and skipped.

    Change the voter's state only after the method's last ``await``. Otherwise, a checkpoint could contain the change
    without the new `Voter.enacted`, and a restart would repeat it. A graceful stop gives a running method the node's
    `drain_s` to finish.

    If a decision has fields or enum values that `kind` lacks, the voter logs an error, and enacts nothing further until
    you declare them. If the method calls `propose`, pass an
    `id`, because the method can run twice. If other programs make proposals, save each new charter for them in an
    `@enacts(Charter, replay=True)` method.

    Args:
        kind: A message class, or `Charter`.
        replay: This argument is required. Pass True if the method rebuilds the voter's state, so that it receives all
            decisions again after a restart. Pass False if it has an effect, such as a payment. It then runs once for
            each decision, among all copies of the voter. If it is interrupted, it runs again with the same
            `ctx.idempotency_key`.

    Raises:
        DefinitionError: `replay` is missing, or is not a bool.
    """
    check_brackets(kind, "enacts", "@enacts(MessageType, replay=...)")
    if not isinstance(replay, bool):  # pyright: ignore[reportUnnecessaryIsInstance]
        raise DefinitionError(
            f"@enacts for {type_name_of(kind)} needs replay=. Write replay=True if the method rebuilds the voter's "
            "state after each restart, or replay=False if it has an effect that must happen once, such as a payment."
        )
    return _marker("enacts", "state" if replay else "effect", kind, "async def name(self, decision, ctx) -> None")


def _marker(word: str, role: Role, kind: type[Any], write: str) -> Callable[[Any], Any]:
    check_brackets(kind, word, f"@{word}(MessageType)")
    type_name_of(kind)

    def mark(function: Any) -> Any:
        check_method(function, word, 2, write)
        setattr(function, _MARKS, (*getattr(function, _MARKS, ()), (role, kind)))
        return function

    return mark


def marked_methods(cls: type, role: Role) -> Handlers:
    found: Handlers = {}
    for name in dir(cls):
        member = inspect.getattr_static(cls, name, None)
        for marked, kind in getattr(member, _MARKS, ()) if inspect.isfunction(member) else ():
            if marked == role and (other := found.setdefault(type_name_of(kind), (kind, name))[1]) != name:
                word = "votes" if role == "votes" else "enacts"
                raise DefinitionError(
                    f"{cls.__qualname__}: both {other!r} and {name!r} are @{word} for {type_name_of(kind)}. Keep one."
                )
    return found
