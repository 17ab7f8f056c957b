"""The adapter for scikit-learn. It does not import scikit-learn."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from copy import deepcopy
from typing import Any

import numpy as np

from ..._support._validation import signature_of
from ...errors import ConfigurationError
from .._data_schema import DataSchema, make_schema, schema_difference
from .._learner import Learner
from .._model import Plan, Update
from .._weight_layout import NamedWeights, arrange
from .._weight_serialization import Array, Weights
from . import _logistic_regression
from ._sklearn_data import are_positions, column_names, examples, labels

type Classes = Sequence[Any] | Array

WORKS = (
    *("SGDClassifier", "SGDRegressor", "Perceptron", "MLPClassifier", "MLPRegressor"),
    *("PassiveAggressiveClassifier", "PassiveAggressiveRegressor", "LogisticRegression"),
)
"""The models whose weights can be averaged. Their subclasses work too."""


class SklearnLearner(Learner):
    """Trains a scikit-learn model for ``plan["epochs"]`` epochs per round, by default one.

    An epoch is one call of `partial_fit`. For a `LogisticRegression`, whatever its `solver`, it is 20 iterations of
    L-BFGS, up to `max_iter` per round. A proximal term of strength ``plan["mu"]`` (default 0.1) keeps its result close
    to the received weights, so that a learner does not forget the classes that it lacks. Each learner applies the
    model's `alpha` or `C`, `l1_ratio`, `class_weight` and `fit_intercept` to its own data.

    A classifier reports ``accuracy``, and a regressor its mean squared error as ``loss``. State other than the weights
    stays with the learner. Scale the features in the same way at all learners.

    The classes and the names of a data frame's columns are sent to the coordinator or the peers. A learner is left
    out and reported if its classes, its columns or the order of its columns do not match the run.

    Raises `ConfigurationError` if the weights cannot be averaged, `x` is not a table of numbers with a row for each
    label, `y` has a label outside `classes`, or `test` and `x` have different columns.

    Args:
        model: a LogisticRegression, SGDClassifier, SGDRegressor, Perceptron, MLPClassifier or MLPRegressor. Only the
            model's hyperparameters are used.
        x: the data, with a row for each example, as an array, a list, a data frame or a sparse matrix.
        y: the label or target value of each example, as a sequence or a column. An MLP also accepts several columns.
        classes: for a classifier, all labels, including those that only other learners have.
        test: the data and labels for evaluation, by default ``(x, y)``.
    """

    def __init__(
        self,
        model: Any,
        x: Any,
        y: Any,
        *,
        classes: Classes | None = None,
        test: tuple[Any, Any] | None = None,
        federation: str = "default",
    ) -> None:
        self.federation = federation
        _check(model)
        classifies = _is_classifier(model)
        self._x, self._y = examples(x, y, classifies=classifies)
        self._test = (self._x, self._y) if test is None else examples(*test, classifies=classifies)
        schema = _table_schema(x, y)
        if test is not None and (difference := schema_difference(_table_schema(*test), schema)):
            raise ConfigurationError(f"test has {difference}. Select the same columns in the same order.")
        if classes is not None and self._y.ndim == 1 and (unknown := np.setdiff1d(self._y, labels(classes))).size:
            raise ConfigurationError(f"y has labels that classes lacks: {unknown[:5].tolist()}")
        self.model = _begun(model, self._x[:1], self._y[:1], classes)
        self.__data_schema__ = {**schema, **_model_schema(self.model)}

    def local_weights(self) -> Weights:
        """See `Learner.local_weights`."""
        return read(self.model)

    def fit(self, weights: Weights, plan: Plan) -> Update:
        """See `Learner.fit`."""
        write(self.model, weights)
        if hasattr(self.model, "partial_fit"):
            for _ in range(plan.get("epochs", 1)):
                if plan.stopped:
                    break
                self.model.partial_fit(self._x, self._y)
        else:
            _logistic_regression.train(self.model, self._x, self._y, plan)
        return Update(read(self.model), samples=len(self._y), metrics=self._measured(self._x, self._y))

    def evaluate(self, weights: Weights, plan: Plan) -> Mapping[str, float]:
        """See `Learner.evaluate`."""
        write(self.model, weights)
        return self._measured(*self._test)

    def _measured(self, x: Any, y: Array) -> dict[str, float]:
        found = self.model.predict(x)
        if hasattr(self.model, "classes_"):
            # As in scikit-learn's `score`, a row with several labels is correct only if all of them are.
            return {"accuracy": float((found == y).reshape(len(y), -1).all(axis=1).mean())}
        return {"loss": float(((found - y) ** 2).mean())}


def prepared(model: Any, features: int, classes: Classes | None = None, outputs: int = 1) -> Any:
    """Return a scikit-learn model with initial weights: zeros for a linear model, and random weights otherwise.

    Raises `ConfigurationError` for a model whose weights can't be averaged.

    Args:
        model: a model that `SklearnLearner` accepts. Only the model's hyperparameters are used.
        features: the number of columns in the data.
        classes: for a classifier, all labels.
        outputs: the number of columns in `y`, for an MLP with several targets or labels in each row.
    """
    if classes is None or (1 < outputs == len(classes) and _is_mlp(model)):
        y = np.zeros((1, outputs) if outputs > 1 else 1)
    else:
        y = labels(classes)[:1]
    return _begun(model, np.zeros((1, features)), y, classes)


def read(model: Any) -> list[Array]:
    """Copy the model's weights. Raises `ConfigurationError` if it has none that can be averaged."""
    weights = NamedWeights({name: part.copy() for name, part in _parts(model).items()})
    weights.__data_schema__ = _model_schema(model)
    return weights


def write(model: Any, weights: Weights) -> None:
    """Load these weights into the model. Raises `ConfigurationError` if the shapes differ."""
    named = _parts(model)
    try:
        parts, weights = list(named.values()), arrange(weights, list(named))
    except ValueError as error:
        raise ConfigurationError(f"The weights do not fit {type(model).__name__}: {error}") from None
    need, have = [part.shape for part in parts], [each.shape for each in weights]
    if need != have:
        raise ConfigurationError(f"{type(model).__name__} has weights of the shapes {need}, not {have}")
    for part, each in zip(parts, weights, strict=True):
        part[...] = each


def _begun(model: Any, x: Any, y: Any, classes: Classes | None) -> Any:
    """Return a new model with the same settings, and with weights that fit data like this example."""
    _check(model)
    if classes is None and _is_classifier(model):
        raise ConfigurationError(f"{type(model).__name__}: name all labels that a learner may have, with classes=[...]")
    if y.ndim > 1 and not _is_mlp(model):
        raise ConfigurationError(
            f"y has {y.shape[1]} columns, but {type(model).__name__} predicts only one. Pass one column, or use an MLP."
        )
    new = type(model)(**deepcopy(model.get_params(deep=False)))  # weights of another type would not suit the data
    if hasattr(model, "partial_fit"):
        new.partial_fit(x, y, **({} if classes is None else {"classes": labels(classes)}))
    else:
        _logistic_regression.initialize(new, x.shape[1], np.unique(labels(classes)))
    if not hasattr(new, "coefs_"):
        write(new, [np.zeros_like(part) for part in _parts(new).values()])
    return new


def _parts(model: Any) -> dict[str, Array]:
    """The arrays with which the model computes, by name."""
    _check(model)
    if hasattr(model, "coefs_"):
        groups = {"coefs_": model.coefs_, "intercepts_": model.intercepts_}
        return {f"{name}.{layer}": part for name, group in groups.items() for layer, part in enumerate(group)}
    if hasattr(model, "coef_"):
        return {"coef_": model.coef_, "intercept_": model.intercept_}
    raise ConfigurationError(f"{type(model).__name__} has no weights yet: use prepared(model, features=...)")


def _check(model: Any) -> None:
    name = type(model).__name__
    if not any(each.__name__ in WORKS for each in type(model).__mro__):
        raise ConfigurationError(f"the weights of {name} can't be averaged: use one of {', '.join(WORKS)}")
    if hasattr(model, "Cs"):
        raise ConfigurationError(
            f"{name} would choose another penalty at each learner. Use LogisticRegression with a fixed alpha."
        )
    if getattr(model, "average", False):
        raise ConfigurationError(f"{name}(average=...) trains weights that it does not expose. Leave out average=.")


def _is_classifier(model: Any) -> bool:
    return not hasattr(model, "partial_fit") or "classes" in signature_of(model.partial_fit).parameters


def _is_mlp(model: Any) -> bool:
    return hasattr(model, "hidden_layer_sizes")


def _model_schema(model: Any) -> DataSchema:
    classes = labels(getattr(model, "classes_", ())).tolist()
    return make_schema(columns=getattr(model, "feature_names_in_", ()), classes=classes)


def _table_schema(x: Any, y: Any) -> DataSchema:
    columns = column_names(x)
    targets = column_names(y)
    # A single target cannot be confused with another, so its name does not matter.
    if len(targets) == 1 or are_positions(targets):
        targets.clear()
    if are_positions(columns):  # Their order can be compared, but not with the names at another site.
        return make_schema(positions=columns, targets=targets)
    return make_schema(columns=columns, targets=targets)
