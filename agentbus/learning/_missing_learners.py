"""Warn about the learners whose data is missing from a federation's model or from its evaluations."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Mapping
from math import isfinite, isinf, isnan

from ._aggregation_rules import FAR, SPARE
from ._model import COUNTED, LATE, REFUSED, Evaluated

RECENT = 6
"""The number of recent requests by which a learner is judged."""
_REMEDY = "raise deadline_s, and remove grace_s if you have set it"


def common_metrics(reports: Iterable[set[str]]) -> set[str]:
    """Return the metrics that at least half of the non-empty reports have. A site may add metrics of its own."""
    filled = [report for report in reports if report]
    counts = Counter(metric for report in filled for metric in report)
    return {metric for metric, count in counts.items() if 2 * count >= len(filled)}


def omissions(metrics: Mapping[str, float], expected: set[str]) -> str:
    """Describe the metrics to which a learner's evaluation contributes nothing, or return an empty string."""
    omitted = {
        "NaN": [metric for metric, value in metrics.items() if isnan(value)],
        "no value": sorted(expected - metrics.keys()),
    }
    return "; ".join(f"evaluate returned {what} for {', '.join(names)}" for what, names in omitted.items() if names)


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
        self._failed: set[str] = set()  # the learners whose last evaluation has failed or was incomplete
        self._not_finite: set[tuple[str, str]] = set()  # the learners and methods that were named for such a metric
        self._online: set[str] = set()  # the learners of the last round or evaluation
        self._evaluators: set[str] = set()  # all learners that were ever asked for an evaluation
        self._refused: set[str] = set()  # the learners that were named for an update, and have not counted since

    def absent(self, online: Collection[str], evaluators: Iterable[str]) -> tuple[str, ...]:
        """Name the learners that have just left, and return all earlier evaluators that are not online."""
        if left := sorted(self._online.difference(online)):
            self._warn("some learners are offline, so the rounds and evaluations omit their data", learners=left)
        self._online = set(online)
        self._evaluators.update(evaluators)
        return tuple(sorted(self._evaluators - self._online))

    def refused(self, outcomes: Mapping[str, str], details: Mapping[str, str]) -> None:
        """Name the learners whose training has started to fail. Krum rejects some updates in every round."""
        for name, outcome in sorted(outcomes.items()):
            if outcome == COUNTED:
                self._refused.discard(name)
            elif outcome == REFUSED and details.get(name) not in (FAR, SPARE) and name not in self._refused:
                self._refused.add(name)
                self._warn("a learner is missing from the round", learner=name, reason=details.get(name, ""))

    def trained(self, outcomes: Mapping[str, str], reports: Mapping[str, Mapping[str, float]]) -> None:
        """Check the outcomes of a round, and each counted learner's training metrics."""
        for name, metrics in sorted(reports.items()):
            self._report_not_finite(name, "fit", [key for key, value in metrics.items() if not isfinite(value)])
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
        for name, each in results.items():
            infinite = [key for key, value in each.metrics.items() if each.samples and isinf(value)]
            self._report_not_finite(name, "evaluate", infinite)

    def _report_not_finite(self, name: str, method: str, metrics: list[str]) -> None:
        """Name the source of a value that spoils a mean. The value still counts, because it may show a divergence."""
        if metrics and (name, method) not in self._not_finite:
            self._not_finite.add((name, method))
            self._warn("a learner's metric is not finite", learner=name, method=method, metrics=sorted(metrics))
