"""The names and kinds of a model's arrays, and the vector of those arrays that travel in a round. No I/O.

A model is more than its trained parameters. An optimizer that extrapolates a running variance makes it negative, a
batch counter uses up a clipping norm, and a frozen backbone is thousands of times larger than its LoRA adapter.
`NamedWeights` therefore carries a name and a kind for each array, and `ModelLayout` is the same description without the
numbers. Coordinators, learners and gossip peers use a `ModelLayout` to convert between a model and its shared vector.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import cached_property
from hashlib import sha256
from math import prod
from typing import Any

import numpy as np
from numpy.typing import NDArray

from ..errors import ConfigurationError
from ._data_schema import DataSchema
from ._weight_serialization import Array, Form, Forms, Vector, Weights, arrays, flat, forms, shaped

VARIANCE = re.compile(r"(^|[._/])var(iance)?_?$")
"""The name of a statistic that cannot be negative, such as ``bn1.running_var``."""
WRAPPERS = re.compile(r"^(module\.|_orig_mod\.)+|(?<=\.)_orig_mod\.")
"""The prefixes that `DataParallel` and `torch.compile` add to the names of a module."""


class ArrayKind(StrEnum):
    """How federated learning treats an array."""

    TRAINED = "trained"
    STATISTIC = "statistic"
    COUNTER = "counter"
    FROZEN = "frozen"


class NamedWeights(list[Array]):
    """A list of arrays, each with a name and a kind.

    Create one yourself if `get_weights` does not support your model. By default, integer arrays are counters, and all
    others are trained.

    A slice, or a list whose length or shapes you have changed, counts as a plain list.

    The kind determines how a round treats an array:

    * Trained arrays are combined by the rule. Server optimizers, compression, clipping norms and noise apply only to
      them.
    * Statistics and counters are averaged by `mean`. The other built-in rules take the median of the accepted updates.
      Counters are rounded. Your own rule receives one vector with all arrays that are not frozen, and each statistic
      and counter in its result is then limited to the range of the accepted updates.
    * Frozen arrays are not sent in each round. Their hashes are compared once, and a learner whose copy differs
      downloads the coordinator's copy, with a warning. If `fit` changes a frozen array, that array counts as trained
      from then on.

    Arrays are matched by name, so their order may differ. The prefixes of `torch.compile` and `DataParallel` are
    ignored. Two models with different sets of names are matched by position, and are refused if a common name has
    different positions. If the initial weights are a `NamedWeights`, so are `Federation.weights` and the argument of
    `fit` and `evaluate`. If they are a plain list, such as the result of a list comprehension, the names and kinds of
    the learners' models are used. If the learners have none either, floating-point arrays count as trained, and integer
    and boolean arrays as counters. `momentum` can then make a running variance negative.

    Args:
        named: the arrays by name.
        statistics: the names of arrays that are measured instead of trained, such as a running variance.
        counters: the names of arrays that count something, such as batches.
        frozen: the names of arrays that training does not change.

    Raises:
        ConfigurationError: a value is not an array of numbers, or a listed name is unknown or has two kinds.

    Attributes:
        names: the name of each array.
        kinds: the kind of each array: ``"trained"``, ``"statistic"``, ``"counter"`` or ``"frozen"``.
    """

    def __init__(
        self,
        named: Mapping[str, Any],
        *,
        statistics: Collection[str] = (),
        counters: Collection[str] = (),
        frozen: Collection[str] = (),
    ) -> None:
        if not isinstance(named, Mapping) or not all(isinstance(name, str) for name in named):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise ConfigurationError("NamedWeights needs a name for each array. Pass a dictionary with string keys.")
        super().__init__(arrays(list(named.values()), "NamedWeights"))
        given = _given_kinds(
            named, {ArrayKind.STATISTIC: statistics, ArrayKind.COUNTER: counters, ArrayKind.FROZEN: frozen}
        )
        self.names: tuple[str, ...] = tuple(named)
        self.kinds: tuple[ArrayKind, ...] = tuple(
            given.get(name) or _default_kind(form) for name, form in zip(named, forms(self), strict=True)
        )
        self._shapes = [each.shape for each in self]
        self.__data_schema__: DataSchema = {}

    def copy(self) -> list[Array]:
        """Return a shallow copy with the same names and kinds."""
        return ModelLayout.of(self).label(self)


@dataclass(frozen=True)
class ModelLayout:
    """A model without its numbers.

    The *shared* arrays travel in the rounds. The *vector* holds their numbers, in the order of the model.

    Attributes:
        names: the name of each array; empty for a plain list.
        kinds: the kind of each array.
        forms: the type and shape of each array.
        local_statistics: whether statistics and counters stay with the learners, as in FedBN (Li et al. 2021).
    """

    names: tuple[str, ...]
    kinds: tuple[ArrayKind, ...]
    forms: Forms
    local_statistics: bool = False

    @classmethod
    def of(cls, weights: Weights, *, local_statistics: bool = False) -> ModelLayout:
        """Describe a model. Raises `ConfigurationError` unless `weights` is a list of arrays."""
        found = forms(arrays(weights, "weights"))
        if isinstance(weights, NamedWeights) and weights._shapes == [form.shape for form in found]:  # pyright: ignore[reportPrivateUsage]
            return cls(weights.names, weights.kinds, found, local_statistics)
        return cls((), tuple(map(_default_kind, found)), found, local_statistics)

    def to_json(self) -> str:
        """Encode the layout for a message or a saved run."""
        return json.dumps([self.names, self.kinds, self.forms, self.local_statistics], separators=(",", ":"))

    @classmethod
    def from_json(cls, text: str | bytes) -> ModelLayout:
        """Decode the result of `to_json`. Raises `ValueError` for any other text."""
        try:
            names, kinds, listed, local = json.loads(text)
            found = tuple(Form(np.dtype(str(dtype)).str, tuple(map(int, shape))) for dtype, shape in listed)
            layout = cls(tuple(map(str, names)), tuple(map(ArrayKind, kinds)), found, bool(local))
        except (TypeError, OverflowError, RecursionError) as error:
            raise ValueError(f"the description of the model is invalid: {error}") from None
        if len(layout.kinds) != len(found) or (layout.names and not len(set(layout.names)) == len(names) == len(found)):
            raise ValueError("the description of the model needs one kind and one distinct name for each array")
        return layout

    # -- whole models --------------------------------------------------------------------------------------------------

    def label(self, weights: Iterable[Array]) -> list[Array]:
        """Return all arrays of the model in a new list, which has the names and kinds if the model has names."""
        if not self.names:
            return list(weights)
        named = NamedWeights(dict(zip(self.names, weights, strict=True)))
        named.kinds = self.kinds
        return named

    def arrange(self, weights: Weights) -> list[Array]:
        """Return the arrays of `weights` in the order of this layout: see `arrange`."""
        return arrange(weights, self.names)

    def adopt(self, other: ModelLayout) -> ModelLayout:
        """Take the names and kinds of `other`, if this layout describes a plain list with the same shapes."""
        if self.names or not other.names or [f.shape for f in self.forms] != [f.shape for f in other.forms]:
            return self
        return replace(self, names=other.names, kinds=other.kinds)

    # -- frozen arrays -------------------------------------------------------------------------------------------------

    @cached_property
    def frozen(self) -> tuple[int, ...]:
        """The positions of the frozen arrays."""
        return tuple(place for place, kind in enumerate(self.kinds) if kind is ArrayKind.FROZEN)

    def frozen_hash(self, weights: Weights) -> bytes:
        """Hash the frozen arrays of a whole model. The hash is empty if the model has no frozen arrays."""
        return digest([weights[place] for place in self.frozen]) if self.frozen else b""

    def changed(self, before: Weights, after: Weights) -> list[int]:
        """Return the positions of the frozen arrays that differ between two whole models."""
        return [place for place in self.frozen if not np.array_equal(before[place], after[place])]

    def thaw(self, places: Iterable[int]) -> ModelLayout:
        """Return a layout in which these frozen arrays are trained, or are counters if they hold integers."""
        thawed = set(places).intersection(self.frozen)
        kinds = (_default_kind(self.forms[place]) if place in thawed else kind for place, kind in enumerate(self.kinds))
        return replace(self, kinds=tuple(kinds))

    # -- the shared arrays and their vector ----------------------------------------------------------------------------

    @cached_property
    def shared(self) -> tuple[int, ...]:
        """The positions of the arrays that travel in the rounds."""
        kinds = (
            {ArrayKind.TRAINED}
            if self.local_statistics
            else {ArrayKind.TRAINED, ArrayKind.STATISTIC, ArrayKind.COUNTER}
        )
        return tuple(place for place, kind in enumerate(self.kinds) if kind in kinds)

    @property
    def shared_forms(self) -> Forms:
        """The types and shapes of the shared arrays."""
        return tuple(self.forms[place] for place in self.shared)

    @cached_property
    def trained(self) -> NDArray[np.bool_] | None:
        """A mask of the trained numbers in the vector, or None if all numbers are trained."""
        trained = [self.kinds[place] is ArrayKind.TRAINED for place in self.shared]
        return None if all(trained) else np.repeat(trained, [_size(form) for form in self.shared_forms])

    def pick(self, weights: Weights) -> list[Array]:
        """Return the shared arrays of a whole model."""
        return [weights[place] for place in self.shared]

    def merge(self, shared: Weights, weights: Weights) -> list[Array]:
        """Return the whole model `weights` with other shared arrays. No array is copied."""
        merged = list(weights)
        for place, array in zip(self.shared, shared, strict=True):
            merged[place] = array
        return self.label(merged)

    def vector(self, weights: Weights) -> Vector:
        """Return the vector of a whole model."""
        return flat(self.pick(weights))

    def model(self, vector: Vector, weights: Weights) -> list[Array]:
        """Return the whole model `weights` with the numbers of `vector`. Counters are rounded."""
        shared = shaped(vector, self.pick(weights))
        for place, array in zip(self.shared, shared, strict=True):
            # The fixed-point sums of secure aggregation can round a variance of 0 to a negative number.
            if self.kinds[place] is ArrayKind.STATISTIC and VARIANCE.search(self.names[place]):
                np.maximum(array, 0, out=array)
        return self.merge(shared, weights)

    def split(self, vector: Vector) -> dict[int, Vector]:
        """Return a view of each shared array's numbers in a vector, by the array's position."""
        ends = np.cumsum([_size(form) for form in self.shared_forms], dtype=np.intp)
        return dict(zip(self.shared, np.split(vector, ends), strict=False))

    def convert(self, vector: Vector, source: ModelLayout) -> Vector:
        """Convert a change or an optimizer's state from another layout of the same model. New arrays get zeros."""
        if source.shared == self.shared:
            return vector
        parts = source.split(vector)
        rows = [parts[at] if at in parts else np.zeros(_size(self.forms[at]), vector.dtype) for at in self.shared]
        return np.concatenate([vector[:0], *rows])

    def whole(self) -> ModelLayout:
        """Return the layout in which every array is shared."""
        return replace(self.thaw(self.frozen), local_statistics=False)


def check_finite(start: Weights) -> None:
    """Raise a `ConfigurationError` that names the first array of a start that holds an infinity or a NaN."""
    layout = ModelLayout.of(start)
    for place, each in enumerate(start):
        if not np.isfinite(each).all():
            name = repr(layout.names[place]) if layout.names else place
            remedy = "Start with finite numbers."
            if layout.kinds[place] is ArrayKind.STATISTIC:
                remedy += " In PyTorch, register a constant buffer, such as an attention mask, with persistent=False."
            raise ConfigurationError(f"start: some of the weights are not finite, in the array {name}. {remedy}")


def arrange(weights: Weights, names: Sequence[str]) -> list[Array]:
    """Return the arrays of `weights` in the `order` of `names`, without checking their shapes. Raises `ValueError`."""
    found = arrays(weights, "weights")
    places = order(ModelLayout.of(weights).names, names)
    return found if places is None else [found[place] for place in places]


def order(have: Sequence[str], need: Sequence[str]) -> list[int] | None:
    """Return the position in `have` of each name in `need`. None means that the arrays are matched by position.

    Raises:
        ValueError: only some names agree, and those names are at different positions.
    """
    need, places = _unwrapped(need), {name: place for place, name in enumerate(_unwrapped(have))}
    if need and places.keys() == set(need):
        return [places[name] for name in need]
    if any(places.get(name, place) != place for place, name in enumerate(need)):
        differing = ", ".join(sorted(places.keys() ^ set(need))[:5])
        raise ValueError(
            f"the arrays are in another order, and only one of the two models has the names {differing}. "
            "Use the same model everywhere."
        )
    return None


def digest(weights: Weights) -> bytes:
    """Return the SHA-256 hash of the types, shapes and numbers of some arrays."""
    found = sha256(repr([tuple(form) for form in forms(weights)]).encode())
    for each in weights:
        found.update(np.ascontiguousarray(each, each.dtype.newbyteorder("<")).reshape(-1).view(np.uint8).data)
    return found.digest()


def _given_kinds(known: Collection[str], lists: Mapping[ArrayKind, Collection[str]]) -> dict[str, ArrayKind]:
    given: dict[str, ArrayKind] = {}
    for kind, names in lists.items():
        for name in [names] if isinstance(names, str) else names:
            if name not in known:
                raise ConfigurationError(f"NamedWeights has no array named {name!r}. Use a key of the dictionary.")
            if given.setdefault(name, kind) is not kind:
                raise ConfigurationError(f"The array {name!r} is listed as {given[name]} and as {kind}. List it once.")
    return given


def _default_kind(form: Form) -> ArrayKind:
    return ArrayKind.TRAINED if form.dtype[1] in "fc" else ArrayKind.COUNTER


def _size(form: Form) -> int:
    """How many numbers of a vector an array takes. A complex number takes two."""
    return prod(form.shape) * (1 + (form.dtype[1] == "c"))


def _unwrapped(names: Sequence[str]) -> Sequence[str]:
    short = [WRAPPERS.sub("", name) for name in names]
    return short if len(set(short)) == len(names) else names
