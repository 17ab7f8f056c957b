"""Detects the changes that a program makes to `Federation.weights` between two rounds.

Learners keep the weights that they have evaluated, and are not sent them again. The coordinator therefore has to know
whether the program has changed an array, or has replaced an item of the list. The weights are hashed only if the
program has accessed them.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from ..errors import ConfigurationError
from ._training_state import GlobalModel
from ._weight_layout import ModelLayout, digest
from ._weight_serialization import NUMBERS, Array


class WeightChanges:
    """The list of weights that the program has received."""

    def __init__(self) -> None:
        self._source: list[Array] | None = None  # the model's own list, from which `_list` was made
        self._layout: ModelLayout | None = None
        self._list: list[Array] = []
        self._hash = b""

    def hand_out(self, model: GlobalModel) -> list[Array]:
        """Return the list that the program may change. It stays the same list until the model is replaced."""
        if self._source is not model.weights:
            self._source, self._layout, self._hash = model.weights, None, digest(model.weights)
        if self._layout is not model.layout:
            self._layout, self._list = model.layout, model.layout.label(model.weights)
        return self._list

    def apply(self, model: GlobalModel) -> GlobalModel:
        """Return a new model if the program has changed the weights, and otherwise the same object.

        Raises:
            ConfigurationError: the list no longer fits the model. It is restored, so the run can continue.
        """
        if self._source is not model.weights:
            self._source, self._list = None, []  # The arrays of an earlier round need no memory.
            return model
        handed = self.hand_out(model)
        self._check(model)
        pairs = zip(handed, model.weights, strict=True)
        handed[:] = weights = [old if new is old else np.array(new, old.dtype) for new, old in pairs]
        if (now := digest(weights)) == self._hash:
            model.weights[:] = weights
            return model
        self._source, self._hash = weights, now
        identity = replace(model.identity, frozen_hash=model.layout.frozen_hash(weights))
        return replace(model, weights=weights, identity=identity)

    def _check(self, model: GlobalModel) -> None:
        found = [np.asarray(each) for each in self._list]
        same_shapes = [each.shape for each in found] == [each.shape for each in model.weights]
        if not same_shapes or any(each.dtype.str[1:] not in NUMBERS for each in found):
            self._list = model.layout.label(model.weights)
            raise ConfigurationError(
                "the list federation.weights no longer matches the model. Keep the number and the shapes of its "
                "arrays, or change a copy of the list"
            )
