"""A learner's copy of the model, and the conversion between that copy and the arrays that travel. No I/O.

Only the shared arrays travel in a round. The learner stores the others: the frozen arrays, and under noise also its own
statistics and counters. A coordinator therefore prepares each learner once with the layout, and names that layout by a
key in each later request. A request without a key carries the whole model.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from enum import Enum, auto

import numpy as np

from ..errors import Refused
from ._weight_layout import ArrayKind, ModelLayout, digest
from ._weight_serialization import Array, Weights, fault


class Need(Enum):
    """Why a learner needs the arrays that do not travel in the rounds."""

    NO_COPY = auto()
    OTHER_FROZEN_ARRAYS = auto()


class LocalModel:
    """The model that one learner trains and evaluates.

    Attributes:
        layout: the layout of `weights`.
        key: the coordinator's key for the layout; empty if the coordinator sends whole models.
        weights: all arrays, in the coordinator's order.
    """

    def __init__(self) -> None:
        self.layout = ModelLayout((), (), ())
        self.key = b""
        self.weights: list[Array] = []
        self._training = 0

    def prepare(
        self, layout: ModelLayout, key: bytes, frozen_hash: bytes, training: int, own: Callable[[], Weights | None]
    ) -> Need | None:
        """Adopt a layout with arrays that this learner already has, or return why the coordinator must send them.

        Args:
            own: returns the learner's own copy of the model.

        Raises:
            Refused: the names of the learner's arrays cannot be matched with the layout.
        """
        reusable = training == self._training or not layout.local_statistics  # statistics belong to one training
        if reusable and _has_shapes(self.weights, layout) and layout.frozen_hash(self.weights) == frozen_hash:
            self._adopt(layout, key, training, self.weights)
            return None
        found = own()
        weights = [] if found is None else _arranged(found, layout)
        if not _has_shapes(weights, layout):
            if len(layout.shared) < len(layout.forms):
                return Need.NO_COPY
        elif layout.frozen_hash(weights) != frozen_hash:
            return Need.OTHER_FROZEN_ARRAYS
        self._adopt(layout, key, training, weights)
        return None

    def replace_all(self, layout: ModelLayout, key: bytes, training: int, weights: Weights) -> None:
        """Adopt a layout together with the coordinator's whole model. Raises `ValueError` if the two do not fit."""
        if not _has_shapes(weights, layout):
            raise ValueError("the arrays do not fit the layout")
        self._adopt(layout, key, training, weights)

    def receive_whole(self, weights: Weights) -> None:
        """Take a whole model without names, whose types determine its layout."""
        self._adopt(ModelLayout.of(weights), b"", 0, weights)

    def receive_shared(self, shared: Weights, zeros: Collection[int] = ()) -> None:
        """Take the shared arrays of a new round. The arrays at the positions `zeros` were left out, and hold zeros."""
        if zeros:
            sent, forms = list(reversed(shared)), self.layout.shared_forms
            shared = [np.zeros(form.shape, form.dtype) if at in zeros else sent.pop() for at, form in enumerate(forms)]
        everything = len(self.layout.shared) == len(self.layout.forms)
        self.weights = list(shared) if everything else self.layout.merge(shared, self.weights)

    def reuse_shared(self, shared_hash: bytes) -> bool:
        """Take the present shared arrays for a new round if they have this hash, and return whether they have."""
        if not self.weights or digest(shared := self.layout.pick(self.weights)) != shared_hash:
            return False
        self.receive_shared([each.copy() for each in shared])  # fit may overwrite the arrays of `local_weights`
        return True

    def copy(self) -> list[Array]:
        """Return arrays that the user's code may change."""
        return self.layout.label(each.copy() for each in self.weights)

    def checked(self, trained: Weights) -> list[Array]:
        """Return the result of `fit` in the coordinator's order. Raises `Refused` if it cannot be used."""
        found = _arranged(trained, self.layout)
        if wrong := fault(found, self.layout.forms):
            raise Refused(wrong)
        return found

    def keep_statistics(self, trained: Sequence[Array]) -> None:
        """Store the statistics and counters of a training, if they stay with the learner."""
        if self.layout.local_statistics:
            for place, kind in enumerate(self.layout.kinds):
                if kind in (ArrayKind.STATISTIC, ArrayKind.COUNTER):
                    self.weights[place] = trained[place].astype(self.layout.forms[place].dtype)

    def _adopt(self, layout: ModelLayout, key: bytes, training: int, weights: Weights) -> None:
        self.layout, self.key, self._training, self.weights = layout, key, training, list(weights)


def own_weights(learner: object) -> Weights | None:
    """Return the learner's own copy of the model. A gossip learner may be any object, and need not have the method."""
    method: Callable[[], Weights | None] | None = getattr(learner, "local_weights", None)
    return None if method is None else method()


def _has_shapes(weights: Weights, layout: ModelLayout) -> bool:
    return [each.shape for each in weights] == [form.shape for form in layout.forms]


def _arranged(weights: Weights, layout: ModelLayout) -> list[Array]:
    try:
        return layout.arrange(weights)
    except ValueError as error:
        raise Refused(str(error)) from None
