"""Detects the changes that a program makes to `Federation.weights` between two rounds.

Learners keep the weights that they have evaluated, and are not sent them again. The coordinator therefore has to know
whether the program has changed an array, or has replaced an item of the list. The weights are hashed only if the
program has accessed them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import numpy as np

from ._training_state import GlobalModel
from ._weight_layout import ModelLayout, digest
from ._weight_serialization import NUMBERS, Array


class WeightChanges:
    """The list of weights that the program has received.

    Args:
        warn: receives a message if the list no longer fits the model.
    """

    def __init__(self, warn: Callable[[str], object]) -> None:
        self._warn = warn
        self._source: list[Array] | None = None  # the model's own list, from which `_list` was made
        self._layout: ModelLayout | None = None
        self._list: list[Array] = []
        self._hash = b""

    def hand_out(self, model: GlobalModel) -> list[Array]:
        """Return the list that the program may change. It stays the same list until the model is replaced."""
        if self._source is not model.weights:
            self._source, self._layout, self._hash = model.weights, None, digest(model.weights)
        if self._layout is not model.layout or not self._fits(model):
            self._layout, self._list = model.layout, model.layout.label(model.weights)
        return self._list

    def apply(self, model: GlobalModel) -> GlobalModel:
        """Return a new model if the program has changed the weights, and otherwise the same object."""
        if self._source is not model.weights:
            self._source, self._list = None, []  # The arrays of an earlier round need no memory.
            return model
        handed = self.hand_out(model)
        pairs = zip(handed, model.weights, strict=True)
        handed[:] = weights = [old if new is old else np.array(new, old.dtype) for new, old in pairs]
        if (now := digest(weights)) == self._hash:
            model.weights[:] = weights
            return model
        self._source, self._hash = weights, now
        identity = replace(model.identity, frozen_hash=model.layout.frozen_hash(weights))
        return replace(model, weights=weights, identity=identity)

    def _fits(self, model: GlobalModel) -> bool:
        found = [np.asarray(each) for each in self._list]
        if [each.shape for each in found] == [each.shape for each in model.weights] and all(
            each.dtype.str[1:] in NUMBERS for each in found
        ):
            return True
        self._warn(
            "the list federation.weights no longer matches the model, so its new items are ignored. Keep the number "
            "and the shapes of the arrays, or change a copy of the list"
        )
        return False
