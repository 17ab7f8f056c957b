"""An operator's decision about work that agentbus has stopped.

Stopped work fails its callers too, and only the outermost work is listed. The decision therefore travels with the
requests and the jobs of the continued work. Each receiver applies it once, and only if its own work has stopped.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import NamedTuple

from ...messaging._encoding._causes._model import MAX_DECISION_BYTES, Cause
from ._model import Resolution


class Decision(NamedTuple):
    """The options of one retry, which `id` identifies. `is_forced` accepts that receipts may have expired."""

    resolution: Resolution | None
    is_forced: bool
    id: str

    def __str__(self) -> str:
        return f"{self.resolution.value if self.resolution else '-'} {'force' if self.is_forced else '-'} {self.id}"

    @classmethod
    def parse(cls, text: str) -> Decision | None:
        """Return the decision in a `Cause.decision`, or None."""
        words = text.split(" ")
        if len(words) != 3 or len(text) > MAX_DECISION_BYTES or not text.isascii():
            return None
        resolution = next((each for each in Resolution if each.value == words[0]), None)
        return cls(resolution, words[1] == "force", words[2])


DECISION: ContextVar[Decision | None] = ContextVar("agentbus_decision", default=None)
"""The decision with which the running work continues."""


def with_decision(cause: Cause) -> Cause:
    """Return the cause for a request or a job of the running work."""
    decision = DECISION.get()
    return cause if decision is None else cause._replace(decision=str(decision))
