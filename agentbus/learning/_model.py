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

    The settings are the keyword arguments of `Federation.rounds`.

    Args:
        values: the settings by name.
        number: the number of the round, from 1.
        stopped: a function that returns true once the learner's result is no longer needed.
    """

    def __init__(self, values: Mapping[str, Any], number: int = 0, stopped: Callable[[], bool] = bool) -> None:
        self._values = values
        self.number = number
        self._stopped = stopped

    @property
    def stopped(self) -> bool:
        """Whether the learner's result is no longer needed.

        A long-running `fit` should check this attribute regularly, and return early if it is true.
        """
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
        samples: the number of examples that the learner trained on. When the rule `mean` averages the learners'
            updates, this update counts in proportion to this number.
        metrics: numbers that describe the training, such as the loss. `Done.metrics` reports the mean of each metric
            over all learners, weighted by `samples`.
    """

    weights: Weights
    samples: int = 1
    metrics: Mapping[str, float] = field(default_factory=dict[str, float])


@dataclass(frozen=True, slots=True)
class Evaluation:
    """One learner's evaluation of a model.

    Attributes:
        outcome: ``"counted"`` if the learner's metrics were accepted, and otherwise ``"refused"``, ``"late"`` or
            ``"died"``.
        metrics: the numbers that `Learner.evaluate` returned; empty unless the outcome is ``"counted"``.
        samples: the learner's number of examples. When the learners' metrics are averaged, this learner counts in
            proportion to this number.
        detail: the reason for the outcome, if it is known, such as the error that `Learner.evaluate` raised.
    """

    outcome: str
    metrics: Mapping[str, float] = field(default_factory=dict[str, float])
    samples: float = 0
    detail: str = ""


class Evaluated(dict[str, float]):
    """The result of `Federation.evaluate`: a dictionary with the mean of each metric over all learners.

    Each learner counts in proportion to its number of examples.

    Attributes:
        evaluations: each learner's outcome and metrics, keyed by the learner's name.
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
        """The same means that this dictionary holds.

        `Done` has an attribute with the same name, so a function that you wrote for ``Federation.rounds(until=...)``
        also accepts this object.
        """
        return dict(self)


@dataclass(frozen=True, slots=True, kw_only=True)
class Done:
    """The result of one training round, in which the learners train and their new weights (updates) are combined.

    The outcome ``"not finite"`` means that a learner's weights contain NaN or infinity, and ``"wrong shape"`` means
    that they do not have the shapes of the model.

    Attributes:
        number: the number of the round, from 1.
        counted: the names of the learners whose updates are included in the new weights.
        left_out: the learners whose updates are not included. Each key is a learner's name, and its value is the
            reason, which is ``"refused"``, ``"not finite"``, ``"wrong shape"``, ``"late"`` or ``"died"``. A learner is
            refused if `fit` raised an error or returned no `Update`, if the rule rejected the update, or if the learner
            requires more privacy. It is late if it did not reply in time or is still training for an earlier round. It
            has died if the coordinator cannot reach it.
        metrics: the mean of each training metric over the learners. Each learner counts in proportion to its number of
            examples (`Update.samples`), unless secure aggregation hides those numbers.
        evaluation: the mean of each metric that `Learner.evaluate` returned for the new weights. Each learner counts in
            proportion to its number of examples. The mapping is empty if no learner has evaluated the new weights.
            Learners whose evaluation failed are not in the mean, so check `evaluations` before you trust it.
        details: a more detailed reason why each learner was left out, if one is known, keyed by the learner's name.
        evaluations: the outcome and the metrics of each learner that has an `evaluate` method, keyed by the learner's
            name.
    """

    number: int
    counted: tuple[str, ...] = ()
    left_out: Mapping[str, str] = field(default_factory=dict[str, str])
    metrics: Mapping[str, float] = field(default_factory=dict[str, float])
    evaluation: Mapping[str, float] = field(default_factory=dict[str, float])
    details: Mapping[str, str] = field(default_factory=dict[str, str])
    evaluations: Mapping[str, Evaluation] = field(default_factory=dict[str, Evaluation])
