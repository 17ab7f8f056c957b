"""The permits of the limits within which code runs. Other layers use them without importing the code of limits."""

from __future__ import annotations

from asyncio import Future
from contextvars import ContextVar
from typing import Any, Protocol

from ..messaging._encoding._serialization import Cause


class EnclosingPermit(Protocol):
    """The permit of a running handler or step."""

    @property
    def held_limit(self) -> int:
        """The digest of the limit's name if the permit holds a slot, and otherwise 0."""
        ...

    def check_wait_for_turn(self, *, may_park: bool) -> None:
        """Raise `ConfigurationError` if this permit would hold a slot during a wait for a turn, which may need it."""

    def keep_until(self, ended: Future[Any]) -> None:
        """Keep the slot until a function of `Context.work` has ended, even if its caller ends first."""

    def note_failure(self, error: BaseException) -> None:
        """Pause the limit if the error has a ``Retry-After``."""


enclosing_permits: ContextVar[tuple[EnclosingPermit, ...]] = ContextVar("agentbus_permits", default=())


def pause_enclosing_limits(error: BaseException) -> None:
    """Report the error of a step, which may never reach the enclosing permits."""
    for permit in enclosing_permits.get():
        permit.note_failure(error)


def check_wait_for_turn(*, may_park: bool) -> None:
    """Refuse to wait for a turn if that could deadlock. `may_park` is whether the wait parks a turn."""
    for permit in enclosing_permits.get():
        permit.check_wait_for_turn(may_park=may_park)


def with_held_limits(cause: Cause | str) -> Cause | str:
    """Add the limits whose slots the running code holds. A string is only a traceparent."""
    held = [each.held_limit for each in enclosing_permits.get() if each.held_limit]
    if not held:
        return cause
    if isinstance(cause, str):
        cause = Cause(trace=cause)
    return cause._replace(held_limits=(*cause.held_limits, *held))
