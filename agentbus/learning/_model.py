"""The values that learners receive and return, and the results of a round. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from ._weight_serialization import Weights

COUNTED = "counted"
REFUSED = "refused"
NOT_FINITE = "not finite"
WRONG_SHAPE = "wrong shape"
LATE = "late"
DIED = "died"
"""The possible outcomes for a learner in a round."""


class Plan(Mapping[str, Any]):
    """The settings that a learner receives with the weights, such as ``plan["epochs"]``.

    They are the keyword arguments of `Federation.rounds`.

    Args:
        values: the settings by name.
        number: the number of the round, from 1.
        stopped: returns whether the result is no longer wanted.
    """

    def __init__(self, values: Mapping[str, Any], number: int = 0, stopped: Callable[[], bool] = bool) -> None:
        self._values = values
        self.number = number
        self._stopped = stopped

    @property
    def stopped(self) -> bool:
        """Whether the result is no longer wanted. A long `fit` should check this regularly, and return early."""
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
        weights: the new weights, with the same shapes as the weights that `fit` received.
        samples: how many examples they were trained on, which is the weight of this learner in the mean.
        metrics: numbers that describe the training, such as the loss. The round reports their mean, weighted by
            `samples`.
    """

    weights: Weights
    samples: int = 1
    metrics: Mapping[str, float] = field(default_factory=dict[str, float])


@dataclass(frozen=True, slots=True)
class Evaluation:
    """One learner's evaluation of a model.

    Attributes:
        outcome: ``"counted"``, ``"refused"``, ``"late"`` or ``"died"``.
        metrics: the numbers that `Learner.evaluate` returned; empty unless the outcome is ``"counted"``.
        samples: the weight of this learner in the means.
        detail: the reason for the outcome, if it is known, such as the error that `Learner.evaluate` raised.
    """

    outcome: str
    metrics: Mapping[str, float] = field(default_factory=dict[str, float])
    samples: float = 0
    detail: str = ""


class Evaluated(dict[str, float]):
    """The result of `Federation.evaluate`: a dictionary with the mean of each metric, weighted by samples.

    Attributes:
        evaluations: each learner's outcome and metrics, by name.
    """

    def __init__(self, evaluations: Mapping[str, Evaluation]) -> None:
        weighted = [each for each in evaluations.values() if each.samples]
        for metric in sorted({metric for each in weighted for metric in each.metrics}):
            having = [each for each in weighted if metric in each.metrics]
            total = sum(each.metrics[metric] * each.samples for each in having)
            self[metric] = total / sum(each.samples for each in having)
        self.evaluations = evaluations

    @property
    def evaluation(self) -> Mapping[str, float]:
        """The means under the name that `Done` uses, so that an `until` function also accepts this result."""
        return dict(self)


@dataclass(frozen=True, slots=True, kw_only=True)
class Done:
    """The result of one round.

    Attributes:
        number: the number of the round, from 1.
        counted: the learners whose updates are in the new weights, by name.
        left_out: the others, and why: ``"refused"``, ``"not finite"``, ``"wrong shape"``, ``"late"`` or ``"died"``.
        metrics: the means of the learners' metrics, weighted by samples unless secure aggregation hides the samples.
        evaluation: the means of the metrics that `Learner.evaluate` returned for the new weights, weighted by samples;
            empty if no learner has evaluated them.
        details: the reason why a learner was left out, if it is known.
        evaluations: the outcome and the metrics of each learner that has an `evaluate` method, by name.
    """

    number: int
    counted: tuple[str, ...] = ()
    left_out: Mapping[str, str] = field(default_factory=dict[str, str])
    metrics: Mapping[str, float] = field(default_factory=dict[str, float])
    evaluation: Mapping[str, float] = field(default_factory=dict[str, float])
    details: Mapping[str, str] = field(default_factory=dict[str, str])
    evaluations: Mapping[str, Evaluation] = field(default_factory=dict[str, Evaluation])
