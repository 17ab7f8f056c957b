"""The part of a peer's model that travels, and the frozen arrays that stay. No I/O.

Each message lists the arrays that its vector omits, with a hash of their numbers. A peer that receives an array which
it considers frozen thaws that array, so the news that some `fit` changes an array spreads with the models.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

import numpy as np

from ..._support._message_limits import MAX_MESSAGE_BYTES
from ...errors import ConfigurationError
from .._model import WRONG_SHAPE
from .._weight_layout import ArrayKind, ModelLayout, digest
from .._weight_serialization import Array, Vector, Weights
from ._codec import ModelOrigin, from_vector, short_hash, to_vector

FRAME_BYTES = 1_024
"""Bytes of the largest message that are reserved for the envelope and the small fields."""
OTHER_FROZEN = "its frozen arrays differ"


class GossipModel:
    """Converts between whole models, vectors and received bytes while arrays thaw.

    Args:
        layout: describes the model.
        start: the first weights.
        hashes: the result of `hash_array` for each array of `start`.

    Attributes:
        layout: the current layout. Its set of frozen arrays only shrinks.
        base: the first weights, which provide the numbers of every array that a vector omits.
        hashes: the hash of each array of `base`.
        like: the vector of `base` in the current layout.
    """

    def __init__(self, layout: ModelLayout, start: Weights, hashes: Sequence[int]) -> None:
        self.layout = layout
        self.base = list(start)
        self.hashes = list(hashes)
        self.like = layout.vector(start)
        self._layouts = {self.like.size: layout}  # vectors only grow, so the size of a vector identifies its layout

    def thaw(self, places: Iterable[int]) -> None:
        """Share these arrays from here on."""
        if thawed := set(places).intersection(self.layout.frozen):
            self.layout = self.layout.thaw(thawed)
            self.like = self.layout.vector(self.base)
            self._layouts[self.like.size] = self.layout

    def replace_frozen(self, place: int, array: Array) -> None:
        """Use another peer's numbers for a frozen array."""
        self.base[place], self.hashes[place] = array, hash_array(array)

    def current(self, vector: Vector) -> Vector:
        """Add the arrays that have thawed since this peer made `vector`."""
        return vector if vector.size == self.like.size else self.layout.vector(self._weights(vector))

    def copy_weights(self, vector: Vector) -> list[Array]:
        """Return the whole model of a vector, in arrays that the caller may change."""
        layout = self._layouts[vector.size]
        weights = layout.model(vector, self.base)
        for place in layout.frozen:
            weights[place] = weights[place].copy()
        return weights

    def origin(self, plan: int) -> ModelOrigin:
        """Describe a vector of the current layout for its receiver."""
        return ModelOrigin(plan=plan, omitted=self.layout.frozen, omitted_hash=self._hash(self.layout.frozen))

    def receive(self, data: bytes, origin: ModelOrigin) -> bytes:
        """Thaw the arrays that another peer's vector contains, and return its bytes in the current layout.

        Raises:
            ValueError: the vector does not belong to this model.
        """
        omitted = tuple(sorted(set(origin.omitted)))
        if omitted != self.layout.frozen:
            theirs = self._omitting(set(omitted))
            vector = to_vector(data, theirs.vector(self.base))
            self.thaw(theirs.shared)
            with np.errstate(invalid="ignore"):  # the caller refuses numbers that are not finite
                data = from_vector(self.layout.vector(theirs.model(vector, self.base)))
        if origin.omitted_hash != self._hash(omitted):
            raise ValueError(OTHER_FROZEN)
        return data

    def extrapolate(self, at: Vector, change: Vector) -> Vector:
        """Add a change to the trained numbers only, because a scaled change can make a variance negative."""
        trained = self.layout.trained
        return at + change if trained is None else np.where(trained, at + change, at)

    def _weights(self, vector: Vector) -> list[Array]:
        return self._layouts[vector.size].model(vector, self.base)

    def _omitting(self, places: set[int]) -> ModelLayout:
        kinds = self.layout.whole().kinds
        if max(places, default=0) >= len(kinds):
            raise ValueError(WRONG_SHAPE)
        return replace(
            self.layout, kinds=tuple(ArrayKind.FROZEN if at in places else kind for at, kind in enumerate(kinds))
        )

    def _hash(self, places: Sequence[int]) -> int:
        return short_hash(repr([self.hashes[place] for place in places])) if places else 0


def hash_array(array: Array) -> int:
    """Return a 64-bit hash of an array."""
    return int.from_bytes(digest([array])[:8], "little")


def check_size(vector: Vector, layout: ModelLayout) -> None:
    """Raise `ConfigurationError` if a vector does not fit into a message."""
    if vector.nbytes + 3 * len(layout.frozen) > MAX_MESSAGE_BYTES - FRAME_BYTES:
        raise ConfigurationError(
            "The arrays that are not frozen have more than 64 MiB, which is the most that a message carries. "
            "Freeze more of the model, or use a Federation."
        )
