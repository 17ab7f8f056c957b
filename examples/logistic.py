"""Binary logistic regression for the federated learning examples."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

Array = NDArray[np.float64]


@dataclass(frozen=True, slots=True)
class Cases:
    """A set of labelled cases.

    Attributes:
        x: a row for each case, and a column for each feature. A column of ones provides the intercept.
        y: 1 for positive cases, and 0 for negative cases.
    """

    x: Array
    y: Array

    def __len__(self) -> int:
        return len(self.y)

    def pick(self, which: NDArray[np.bool_] | NDArray[np.int64]) -> Cases:
        """Return a subset of the cases."""
        return Cases(self.x[which], self.y[which])


@dataclass(frozen=True, slots=True)
class Score:
    """The quality of a model.

    Attributes:
        loss: the mean log loss.
        accuracy: the share of cases that are classified correctly.
        recall: the share of positive cases that are found.
        precision: the share of positive predictions that are correct, or 1 if there are none.
    """

    loss: float
    accuracy: float
    recall: float
    precision: float

    def __str__(self) -> str:
        return f"loss {self.loss:.3f}, accuracy {self.accuracy:.1%}, recall {self.recall:.0%}"


def chances(weights: Array, x: Array) -> Array:
    """Return each case's probability of being positive."""
    return 1 / (1 + np.exp(-np.clip(x @ weights, -30, 30)))


def gradients(weights: Array, cases: Cases) -> Array:
    """Return the gradient of the loss, with one row for each case."""
    return (chances(weights, cases.x) - cases.y)[:, None] * cases.x


def score(weights: Array, cases: Cases) -> Score:
    """Evaluate a model."""
    found = chances(weights, cases.x)
    alarms, wanted = found > 0.5, cases.y > 0.5
    right = int((alarms & wanted).sum())
    return Score(
        loss=float(-np.log(np.where(wanted, found, 1 - found)).mean()),
        accuracy=float((alarms == wanted).mean()),
        recall=right / max(1, int(wanted.sum())),
        precision=right / int(alarms.sum()) if alarms.any() else 1.0,
    )
