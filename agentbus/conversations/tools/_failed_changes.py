"""Prevents a model from applying the changes of a failed tool call twice to the transaction of its handler.

A failed call cannot be rolled back alone, because concurrent calls share the state, and the handler may hold references
into the state. If the model repeats such a call, we therefore fail the handler. That rolls back the whole transaction,
and the next attempt applies the changes once, with the same keys for the tools' outside effects.

We can only detect that the transaction changed while a call ran, so a change made by a concurrent call counts too.
"""

from __future__ import annotations

from ..._lowlevel.attempts import uncommitted_changes
from ...agents._handler_context import Context
from ...errors import HandlerFailed
from ._result_formatting import FailureText, StillRunningText, UnknownOutcomeText


class FailedChanges:
    """Tracks, for one question, the tool calls that failed after the handler's transaction changed while they ran."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._calls: set[tuple[str, str]] = set()  # the name of each call's tool, and the identity of its arguments
        self._unknown: set[str] = set()  # the tools whose next call may be a reworded retry

    def begin(self, name: str, identity: str) -> object:
        """Return the value to pass to `failed`. Raises `HandlerFailed` if the call could repeat a change."""
        if name in self._unknown or (name, identity) in self._calls:
            raise HandlerFailed(
                f"the model calls the tool {name} again, but its failed call may have changed the state or published "
                "an event, and these changes must not apply twice. Use an async tool that makes its changes after "
                "everything that can fail, and raise Refused for invalid arguments."
            )
        return uncommitted_changes(self._ctx)

    def failed(self, name: str, identity: str, before: object, failure: FailureText) -> None:
        """Record a failed call. After a refusal, the model may still correct the arguments."""
        if before is None:  # The handler has no transaction.
            return
        if isinstance(failure, StillRunningText) or uncommitted_changes(self._ctx) != before:
            self._calls.add((name, identity))
            if isinstance(failure, UnknownOutcomeText):
                self._unknown.add(name)
