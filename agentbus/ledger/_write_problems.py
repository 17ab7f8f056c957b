"""Decide when an audit log's write errors and dropped records are a problem of its node. No I/O."""

from __future__ import annotations

from math import inf

from .._lowlevel.telemetry import NodeProblem

FAILING_S = 15.0
"""Seconds of failed writes after which a log is reported. A restart of a server takes less time."""
REMEMBER_S = 3_600.0
"""Seconds for which a dropped record is reported."""


class WriteProblems:
    """Follows the state of one log's writer."""

    def __init__(self, agent: str) -> None:
        self._agent = agent
        self._working_s = inf  # The time of the latest update without an error, or else of the first update.
        self._lost = 0
        self._lost_s = -inf  # When the latest record was dropped.
        self._since_s = inf  # When the current problem started.
        self._problems: list[NodeProblem] = []

    def update(self, now: float, error: str, lost: int) -> None:
        """Record the writer's current error, if any, and the total number of dropped records."""
        self._working_s = min(self._working_s, now) if error else now
        if lost > self._lost:
            self._lost = lost
            self._lost_s = now
        details: list[str] = []
        if now - self._working_s >= FAILING_S:
            details.append(f"the log cannot be written ({error})")
        if now - self._lost_s < REMEMBER_S:
            details.append(f"{lost:,} of its records were dropped")
        self._since_s = min(self._since_s, now) if details else inf
        self._problems = []
        if details:
            detail = ", and ".join(details)
            for_s = now - self._since_s
            self._problems = [NodeProblem(kind="audit", agent=self._agent, count=1, for_s=for_s, detail=detail)]

    def problems(self) -> list[NodeProblem]:
        """Return the problem while it lasts."""
        return self._problems
