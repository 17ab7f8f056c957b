"""Push-sum: how learners without a coordinator find the mean of their models. Pure.

A model travels with a mass. In each round a learner trains, divides its mass among itself and its neighbours, and
takes the mean of the models that it has then, by their masses (Kempe et al. 2003; for training, Assran et al. 2019).
Where all have the same number of links in and out, each mass is 1, and this is D-PSGD (Lian et al. 2017). Elsewhere
the masses make up for those who hear little, so all learners count the same.

What differs from the papers, because learners come, go and are late:

* A share that is late by `k` rounds is added with ``1 / (1 + k)`` of its mass, and so is the training of a learner that
  was overtaken (Xie et al. 2019).
* A learner's mass is not the sum of what it was sent, but follows from the graph: see `graphs.masses`. What was sent to
  a dead one would be missing for ever, and all later updates would count too much.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple, TypeAlias

import numpy as np

from .._weights import Vector

Extrapolate: TypeAlias = Callable[[Vector, Vector], Vector]

LEAST_MASS = 0.1
"""A lower mass counts as this one. It limits the change of a learner that hears next to nothing, which is divided by
its mass."""


class PushSumShare(NamedTuple):
    """What a learner sends to a neighbour.

    Attributes:
        number: the round that it has trained for, from 1.
        mass: how much the model counts.
        model: its weights after the training.
    """

    number: int
    mass: float
    model: Vector


class Mean(NamedTuple):
    """The result of `mean`.

    Attributes:
        model: the weights.
        counted: whose shares are in it.
        not_finite: whose are not, because they have a NaN or an infinity.
    """

    model: Vector
    counted: tuple[str, ...]
    not_finite: tuple[str, ...]


def mean(own: PushSumShare, shares: Mapping[str, PushSumShare]) -> Mean:
    """The mean of a learner's own model and of others', by their masses. Takes long for large models."""
    finite = {name: share for name, share in sorted(shares.items()) if bool(np.isfinite(share.model).all())}
    masses = [share.mass / (1 + max(0, own.number - share.number)) for share in finite.values()]
    total = own.mass + sum(masses)
    model = own.model * own.model.dtype.type(own.mass / total)
    for share, mass in zip(finite.values(), masses, strict=True):
        model += share.model * model.dtype.type(mass / total)
    return Mean(model, tuple(finite), tuple(sorted(shares.keys() - finite.keys())))


class PushSumState:
    """One learner's model, and the shares that it has been sent. Each share counts once.

    Args:
        start: the first model.

    Attributes:
        number: how many rounds are over.
        model: the model after them. It is never changed, but replaced.
    """

    def __init__(self, start: Vector) -> None:
        self.number = 0
        self.model = start
        self._due: dict[str, PushSumShare] = {}  # by sender, for the present round
        self._early: dict[str, PushSumShare] = {}  # for the next one
        self._counted: dict[str, int] = {}  # the last round of which a sender's share is in the model
        self._joined = 0  # shares of earlier rounds are in the model that was taken over

    def divide(self, trained: Vector, receivers: int, mass: float, extrapolate: Extrapolate = np.add) -> PushSumShare:
        """Takes the result of the training, and this learner's mass. Returns the share that each of the receivers gets,
        and this learner keeps. `extrapolate` adds the extra change that makes up for a mass other than 1."""
        gain = 1.0 / max(LEAST_MASS, mass) - 1.0
        if abs(gain) > 1e-9:
            trained = extrapolate(trained, (trained - self.model) * trained.dtype.type(gain))
        return PushSumShare(self.number + 1, mass / (receivers + 1), trained)

    def take(self, sender: str, share: PushSumShare) -> bool:
        """Keeps a share until the mean is taken. Returns False for one that has come before, is in the model already,
        or is two rounds ahead: this learner is behind then."""
        slot = self._early if share.number > self.number + 1 else self._due
        last = slot[sender].number if sender in slot else max(self._joined, self._counted.get(sender, 0))
        if not last < share.number <= self.number + 2:
            return False
        slot[sender] = share
        return True

    def collect(self) -> Mapping[str, PushSumShare]:
        """Hands over the shares for this round, for `mean`."""
        due, self._due = self._due, {}
        self._counted.update((sender, share.number) for sender, share in due.items())
        return due

    def end(self, mixed: Mean) -> None:
        """Ends the round."""
        self.number += 1
        self.model = mixed.model
        self._due |= self._early
        self._early = {}

    def join(self, number: int, model: Vector) -> None:
        """Goes on with a neighbour's model, which has so many rounds behind it."""
        shares = [*self._due.items(), *self._early.items()]
        self.number = self._joined = number
        self.model = model
        self._due, self._early = {}, {}
        for sender, share in shares:
            self.take(sender, share)
