"""Local training for the `LogisticRegression` of scikit-learn, which has no `partial_fit`.

Its own `fit` does not suit federated learning. It drops the classes that a learner lacks, and it runs to the learner's
own optimum whatever the start, so that further rounds add nothing. This module minimizes the same objective with
L-BFGS, plus the proximal term of FedProx, which keeps the result near the weights of the round (Li et al. 2020,
"Federated Optimization in Heterogeneous Networks").
"""

from __future__ import annotations

from importlib import import_module
from typing import Any

import numpy as np

from .._model import Plan
from .._weight_serialization import Array

ITERATIONS = 20
"""Iterations of L-BFGS that count as one epoch."""
MU = 0.1
"""The weight of the proximal term beside the mean loss, unless the plan has ``mu``."""
SMOOTHING = 1e-8
"""Rounds off the corner of the L1 penalty, because L-BFGS needs a gradient everywhere."""


def initialize(model: Any, features: int, classes: Array) -> None:
    """Give an unfitted model its classes, and weights of zero."""
    rows = len(classes) if len(classes) > 2 else 1
    model.classes_, model.n_features_in_ = classes, features
    model.coef_, model.intercept_ = np.zeros((rows, features)), np.zeros(rows)


def train(model: Any, x: Any, y: Array, plan: Plan) -> None:
    """Improve the weights of the model on this learner's data."""
    iterations = min(model.max_iter, ITERATIONS * plan.get("epochs", 1))
    if iterations < 1 or plan.stopped:
        return
    labels = np.searchsorted(model.classes_, y)
    importance = _importance(model, labels)
    l1, l2 = (each / importance.sum() for each in _penalties(model))
    importance /= importance.sum()
    start, mu = np.column_stack([model.coef_, model.intercept_]), plan.get("mu", MU)

    def objective(numbers: Array) -> tuple[float, Array]:
        weights = numbers.reshape(start.shape)
        coef, moved = weights[:, :-1], weights - start
        losses, errors = _cross_entropy(x @ coef.T + weights[:, -1], labels)
        errors *= importance[:, None]
        size = np.sqrt(coef**2 + SMOOTHING)
        gradient = mu * moved
        gradient[:, :-1] += (x.T @ errors).T + l2 * coef + l1 * coef / size
        gradient[:, -1] += errors.sum(0) * model.fit_intercept
        penalty = l1 * size.sum() + l2 / 2 * (coef**2).sum() + mu / 2 * (moved**2).sum()
        return float(importance @ losses + penalty), gradient.reshape(-1)

    def stop_if_unwanted(_: Array) -> None:
        if plan.stopped:
            raise StopIteration

    minimize = import_module("scipy.optimize").minimize  # scikit-learn depends on SciPy
    options = {"maxiter": iterations, "gtol": model.tol}
    found = minimize(objective, start.ravel(), jac=True, method="L-BFGS-B", options=options, callback=stop_if_unwanted)
    weights = found.x.reshape(start.shape)
    model.coef_[...], model.intercept_[...] = weights[:, :-1], weights[:, -1]


def _cross_entropy(scores: Array, labels: Array) -> tuple[Array, Array]:
    """Return each example's loss, and its gradient by the scores. With two classes, only the second has a score."""
    columns, rows = scores.shape[1], np.arange(len(labels))
    full = np.column_stack([np.zeros(len(scores)), scores]) if columns == 1 else scores
    logs = full - np.logaddexp.reduce(full, axis=1, keepdims=True)
    errors = np.exp(logs)
    errors[rows, labels] -= 1.0
    return -logs[rows, labels], errors[:, -columns:]


def _importance(model: Any, labels: Array) -> Array:
    """Return the weight of each example, from the model's `class_weight`."""
    if model.class_weight == "balanced":
        counts = np.bincount(labels)
        return len(labels) / (np.count_nonzero(counts) * counts[labels])
    given: Any = model.class_weight or {}
    return np.array([given.get(label, 1.0) for label in model.classes_.tolist()], np.float64)[labels]


def _penalties(model: Any) -> tuple[float, float]:
    """Return the strengths of the L1 and L2 penalties.

    scikit-learn 1.10 has replaced `C` with its inverse, `alpha`, and leaves a string in an unused `C`. Older versions
    select the penalties by `penalty`.
    """
    penalty = getattr(model, "penalty", "elasticnet")
    if penalty is None:
        return 0.0, 0.0
    ratio = {"l1": 1.0, "l2": 0.0}.get(penalty, model.l1_ratio or 0.0)
    inverse = getattr(model, "C", "")
    strength = model.alpha if isinstance(inverse, str) else 1.0 / inverse
    return ratio * strength, (1.0 - ratio) * strength
