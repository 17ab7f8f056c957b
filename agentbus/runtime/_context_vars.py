"""The context that each message begins with: that of the node's start, without changes by other messages.

A task handles one message after the other for as long as none of them leaves its context changed; then another task
goes on. Copies of a context share one mutable `decimal` context, so that is a copy of its own in each task.
"""

from __future__ import annotations

import sys
from contextvars import Context, copy_context
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import decimal

DECIMAL = "decimal_context"
"""The variable in which the module `decimal` keeps its context."""


class CleanContexts:
    """Of one node; made when it is started.

    Args:
        bus: the node's: see `Bus.shared`.

    Attributes:
        counts: whether the program has chosen a precision, say, for `decimal`.
    """

    __slots__ = ("_base", "_decimal", "counts")

    def __init__(self, bus: object) -> None:
        del bus
        self._base = Context()
        self._decimal: decimal.Context | None = None
        for variable, value in copy_context().items():
            if variable.name != DECIMAL:
                self._base.run(variable.set, value)
            elif _settings(value) != _settings(sys.modules["decimal"].DefaultContext):
                self._decimal = value.copy()
        self.counts = self._decimal is not None

    def fresh(self) -> Context:
        """A context for a new task."""
        context = self._base.copy()
        if self._decimal is not None:
            context.run(sys.modules["decimal"].setcontext, self._decimal.copy())
        return context

    def unchanged(self, context: Context, start: Context) -> bool:
        """Whether the context that this runs in is as it was when its task began; `start` is a copy of it then."""
        try:
            if context != start:
                return False
        except Exception:  # a value that can't be compared, such as an array
            return False
        return self._decimal is None or _settings(sys.modules["decimal"].getcontext()) == _settings(self._decimal)


def _settings(context: Any) -> tuple[object, ...]:
    """All that a `decimal` context holds."""
    settings: tuple[object, ...] = context.__reduce__()[1]
    return settings
