"""Push-sum, by which learners without a coordinator compute the mean of their models. No I/O.

A model travels with a mass. In each round a learner trains, divides its mass among itself and its neighbours, and
averages the models that it then has, weighted by their masses (Kempe et al. 2003; for training, Assran et al. 2019). If
all learners have the same number of incoming and outgoing links, each mass is 1, and the method is D-PSGD (Lian et al.
2017). In other graphs the masses compensate learners that receive little, so that all learners count equally.

Because learners join, leave and are late, this module differs from the papers in two ways:

* A share that is `k` rounds late is added with ``1 / (1 + k)`` of its mass. So is the training of a learner that was
  overtaken (Xie et al. 2019).
* A learner's mass is computed from the graph (see `masses`) instead of summed from the received shares. Otherwise mass
  that was sent to a dead learner would be lost for good, and all later updates would count too much.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

import numpy as np

from .._weight_serialization import Vector

type Extrapolate = Callable[[Vector, Vector], Vector]

LEAST_MASS = 0.1
"""The lower bound for a mass. A learner's change is divided by its mass, so this bounds the change."""


class PushSumShare(NamedTuple):
    """The model and mass that a learner sends to a neighbour.

    Attributes:
        number: the round that the sender has trained for, from 1.
        mass: the weight of the model in the mean.
        model: the sender's weights after training.
    """

    number: int
    mass: float
    model: Vector


class Mean(NamedTuple):
    """The result of `mean`.

    Attributes:
        model: the weights.
        counted: the senders whose shares are included.
        not_finite: the senders whose shares were left out because they contain a NaN or an infinity.
    """

    model: Vector
    counted: tuple[str, ...]
    not_finite: tuple[str, ...]


def age(share: PushSumShare, number: int) -> int:
    """Return the divisor of a share's mass in round `number`, which is 1 unless the share is late."""
    return 1 + max(0, number - share.number)


def mean(own: PushSumShare, shares: Mapping[str, PushSumShare]) -> Mean:
    """Average a learner's own model with the received shares, weighted by mass. This is slow for large models."""
    finite = {name: share for name, share in sorted(shares.items()) if bool(np.isfinite(share.model).all())}
    masses = [share.mass / age(share, own.number) for share in finite.values()]
    total = own.mass + sum(masses)
    model = own.model * own.model.dtype.type(own.mass / total)
    for share, mass in zip(finite.values(), masses, strict=True):
        model += share.model * model.dtype.type(mass / total)
    return Mean(model, tuple(finite), tuple(sorted(shares.keys() - finite.keys())))


class PushSumState:
    """One learner's model, and the shares that it has received. Each share counts only once.

    Args:
        start: the first model.

    Attributes:
        number: the number of completed rounds.
        model: the model after those rounds. It is replaced, and never changed in place.
    """

    def __init__(self, start: Vector) -> None:
        self.number = 0
        self.model = start
        self._due: dict[str, PushSumShare] = {}  # by sender, for the present round
        self._early: dict[str, PushSumShare] = {}  # for the next one
        self._counted: dict[str, int] = {}  # the last round of which a sender's share is in the model
        self._joined = 0  # shares of earlier rounds are in the model that was taken over

    def divide(self, trained: Vector, receivers: int, mass: float, extrapolate: Extrapolate = np.add) -> PushSumShare:
        """Return the share that each receiver gets, and that this learner keeps, from its trained model and its mass.

        `extrapolate` adds the extra change that compensates for a mass other than 1.
        """
        gain = 1.0 / max(LEAST_MASS, mass) - 1.0
        if abs(gain) > 1e-9:
            trained = extrapolate(trained, (trained - self.model) * trained.dtype.type(gain))
        return PushSumShare(self.number + 1, mass / (receivers + 1), trained)

    def take(self, sender: str, share: PushSumShare) -> bool:
        """Store a share until the mean is computed.

        Return False for a duplicate, for a share that the model already includes, and for a share that is two rounds
        ahead, which means that this learner has fallen behind.
        """
        slot = self._early if share.number > self.number + 1 else self._due
        last = slot[sender].number if sender in slot else max(self._joined, self._counted.get(sender, 0))
        if not last < share.number <= self.number + 2:
            return False
        slot[sender] = share
        return True

    def collect(self) -> Mapping[str, PushSumShare]:
        """Remove and return the shares of this round, as input for `mean`."""
        due, self._due = self._due, {}
        self._counted.update((sender, share.number) for sender, share in due.items())
        return due

    def end(self, mixed: Mean) -> None:
        """End the round with the averaged model."""
        self.number += 1
        self.model = mixed.model
        self._due |= self._early
        self._early = {}

    def join(self, number: int, model: Vector) -> None:
        """Continue with a neighbour's model, which has completed `number` rounds."""
        shares = [*self._due.items(), *self._early.items()]
        self.number = self._joined = number
        self.model = model
        self._due, self._early = {}, {}
        for sender, share in shares:
            self.take(sender, share)
