"""Warn about the learners whose data is missing from a federation's model or from its evaluations."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping

from ._model import COUNTED, LATE, REFUSED, Evaluated

RECENT = 6
"""The number of recent requests by which a learner is judged."""
_REMEDY = "raise deadline_s, and also grace_s if you pass enough"


class _Lateness:
    """Finds the learners that were late for at least half of their recent requests."""

    def __init__(self) -> None:
        self._recent: dict[str, deque[bool]] = {}
        self._reported: set[str] = set()  # A learner stays here until all its recent replies were in time.

    def record(self, outcomes: Mapping[str, str]) -> list[str]:
        """Record the outcomes of one request, and return the learners that must be reported now."""
        found: list[str] = []
        for name, outcome in sorted(outcomes.items()):
            recent = self._recent.setdefault(name, deque(maxlen=RECENT))
            recent.append(outcome == LATE)
            if not any(recent):
                self._reported.discard(name)
            elif 2 * sum(recent) >= len(recent) and name not in self._reported:
                self._reported.add(name)
                found.append(name)
        return found


class MissingLearners:
    """Logs a warning when a learner starts to be missing, and not again in each round.

    Args:
        warn: receives a message, and its fields as keyword arguments.
    """

    def __init__(self, warn: Callable[..., object]) -> None:
        self._warn = warn
        self._training = _Lateness()
        self._evaluation = _Lateness()
        self._failed: set[str] = set()  # the learners whose last evaluation has failed or had a NaN

    def trained(self, outcomes: Mapping[str, str]) -> None:
        """Check the outcomes of a round."""
        if late := self._training.record(outcomes):
            self._warn("some learners are late, so the model may not reflect their data", learners=late, remedy=_REMEDY)

    def evaluated(self, found: Evaluated) -> None:
        """Check an evaluation."""
        results = found.evaluations
        coverage = round(found.coverage, 3)
        if late := self._evaluation.record({name: each.outcome for name, each in results.items()}):
            self._warn(
                "some learners are late, so the evaluation omits them", learners=late, coverage=coverage, remedy=_REMEDY
            )
        failed = {
            name
            for name, each in results.items()
            if each.outcome == REFUSED or (each.outcome == COUNTED and each.detail)
        }
        for name in sorted(failed - self._failed):
            self._warn(
                "a learner is missing from the evaluation", learner=name, reason=results[name].detail, coverage=coverage
            )
        self._failed = failed
