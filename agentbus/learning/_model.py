"""The values that learners receive and return, and the results of a round. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from math import isnan, nan
from typing import Any

from ._weight_serialization import Weights

COUNTED = "counted"
REFUSED = "refused"
NOT_FINITE = "not finite"
WRONG_SHAPE = "wrong shape"
LATE = "late"
DIED = "died"
"""The possible outcomes for a learner in a round."""

DUPLICATE_NAME = "Several learners have the same name. Give each its own name, for example with --node-name."


class Plan(Mapping[str, Any]):
    """The keyword arguments of `Federation.rounds`, as a learner receives them, such as ``plan["epochs"]``.

    Args:
        number: the number of the round, from 1.
        stopped: the function behind the attribute `stopped`.
    """

    def __init__(self, values: Mapping[str, Any], number: int = 0, stopped: Callable[[], bool] = bool) -> None:
        self._values = values
        self.number = number
        self._stopped = stopped

    @property
    def stopped(self) -> bool:
        """Whether the result is no longer needed."""
        return self._stopped()

    def __getitem__(self, name: str) -> Any:
        if name in self._values:
            return self._values[name]
        raise KeyError(
            f"{name!r}: the plan has {', '.join(self._values) or 'nothing'}: rounds(..., {name}=...) adds it"
        )

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)

    def __repr__(self) -> str:
        return f"Plan({dict(self._values)!r}, number={self.number})"


@dataclass(frozen=True, slots=True)
class Update:
    """The result of `Learner.fit`.

    Attributes:
        weights: the new weights, in the received shapes.
        samples: the number of training examples, by which `mean` weights this update.
        metrics: numbers such as the loss, for `Done.metrics`.
    """

    weights: Weights
    samples: int = 1
    metrics: Mapping[str, float] = field(default_factory=dict[str, float])


@dataclass(frozen=True, slots=True)
class Evaluation:
    """One learner's evaluation of a model.

    Attributes:
        outcome: ``"counted"``, ``"refused"``, ``"late"`` or ``"died"``.
        metrics: the result of `Learner.evaluate`; empty unless the outcome is ``"counted"``.
        samples: the learner's number of examples.
        detail: the reason for the outcome, if known, such as an error. For a counted learner, it names the metrics that
            are NaN, or that it lacks although at least half of the learners with metrics report them.
    """

    outcome: str
    metrics: Mapping[str, float] = field(default_factory=dict[str, float])
    samples: float = 0
    detail: str = ""


def _coverage(evaluations: Mapping[str, Evaluation], absent: tuple[str, ...]) -> float:
    if not any(each.samples and each.metrics for each in evaluations.values()):
        return 0.0
    complete = sum(each.outcome == COUNTED and not each.detail for each in evaluations.values())
    return complete / (len(evaluations) + len(absent))


class Evaluated(dict[str, float]):
    """The result of `Federation.evaluate`: a dictionary with each metric's mean, weighted by `Evaluation.samples`.

    A learner's NaN is omitted, so a metric is NaN only if no learner has a number for it. Under a robust rule, each
    metric is the median instead, with one vote for each identity that reports it, and is NaN if most votes are NaN.

    Attributes:
        evaluations: each learner's `Evaluation`, by name.
        absent: the learners that took part in an earlier evaluation of this `Federation` object, and are now offline.
    """

    def __init__(self, evaluations: Mapping[str, Evaluation]) -> None:
        weighted = [each for each in evaluations.values() if each.samples]
        for metric in sorted({metric for each in weighted for metric in each.metrics}):
            having = [each for each in weighted if not isnan(each.metrics.get(metric, nan))]
            total = sum(each.metrics[metric] * each.samples for each in having)
            self[metric] = total / sum(each.samples for each in having) if having else nan
        self.evaluations = evaluations
        self.absent: tuple[str, ...] = ()

    @property
    def coverage(self) -> float:
        """The fraction of the learners in `evaluations` and `absent` that count in full; 0 without any metric."""
        return _coverage(self.evaluations, self.absent)

    @property
    def evaluation(self) -> Mapping[str, float]:
        """The same means, so that an `until` function for `Done` also accepts this object."""
        return dict(self)


@dataclass(frozen=True, slots=True, kw_only=True)
class Done:
    """The result of one training round.

    Attributes:
        number: the number of the round, from 1.
        counted: the learners whose updates are in the new weights.
        left_out: the reason for each other learner, which is ``"not finite"`` (NaN or infinity), ``"wrong shape"``,
            ``"died"`` (unreachable), ``"late"`` (also if it still trains for an earlier round) or ``"refused"``. A
            learner is refused if `fit` raised an error or returned no `Update`, the rule rejected the update, or the
            learner requires more privacy, has different columns or classes, or shares its name with another learner.
        metrics: the mean of each training metric, weighted by `Update.samples` unless secure aggregation hides them.
            Under a robust rule, it is the median.
        evaluation: the metrics that `Learner.evaluate` returned for the new weights, combined as in `Evaluated`. It
            omits late and failed evaluations, so check `coverage`.
        details: any further details on why each learner was left out.
        evaluations: the result of each online learner that has an `evaluate` method.
        absent: see `Evaluated.absent`.
    """

    number: int
    counted: tuple[str, ...] = ()
    left_out: Mapping[str, str] = field(default_factory=dict[str, str])
    metrics: Mapping[str, float] = field(default_factory=dict[str, float])
    evaluation: Mapping[str, float] = field(default_factory=dict[str, float])
    details: Mapping[str, str] = field(default_factory=dict[str, str])
    evaluations: Mapping[str, Evaluation] = field(default_factory=dict[str, Evaluation])
    absent: tuple[str, ...] = ()

    @property
    def coverage(self) -> float:
        """The fraction of the learners that `evaluation` covers. See `Evaluated.coverage`."""
        return _coverage(self.evaluations, self.absent)
