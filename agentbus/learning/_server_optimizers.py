"""Server optimizers, which let the coordinator use the changes of earlier rounds. No I/O."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import Protocol

import numpy as np

from .._support._validation import number, shown
from ..errors import ConfigurationError
from ._weight_layout import ModelLayout
from ._weight_serialization import Vector

type ServerState = tuple[Vector, ...]
"""The state of a server optimizer: vectors of the size of the weights. It is empty before the first round."""


class ServerRule(Protocol):
    """Computes the weights of the next round from the result of the aggregation rule."""

    def __call__(self, at: Vector, new: Vector, state: ServerState) -> tuple[Vector, ServerState]:
        """Return the next weights and state as float64, without changing the arguments.

        Args:
            at: the weights at the start of the round.
            new: the result of the aggregation rule.
            state: what this method returned in the last round, ``()`` in the first.
        """
        ...


def momentum(beta: float = 0.9, rate: float = 1.0) -> ServerRule:
    """Return a server optimizer that adds a decaying sum of the earlier changes to each round's change.

    With a constant change, the step approaches ``rate / (1 - beta)`` times that change.

    Hsu et al. 2019, "Measuring the Effects of Non-Identical Data Distribution for Federated Visual Classification"
    (FedAvgM).

    Args:
        beta: the fraction of earlier changes that remains after a round, from 0 to less than 1.
        rate: the server's learning rate, which multiplies the sum; above 0.

    Raises:
        ConfigurationError: an argument is out of its range.
    """
    return _Momentum(_fading("momentum: beta", beta), _positive("momentum: rate", rate))


def adam(rate: float = 0.01, beta1: float = 0.9, beta2: float = 0.99, tau: float = 1e-3) -> ServerRule:
    """Return a server optimizer that adapts the step size of each weight.

    A weight that changes consistently moves by about `rate` in each round, and other weights move less.

    Reddi et al. 2020, "Adaptive Federated Optimization", algorithm 2 (FedAdam).

    Args:
        rate: the length of a step, in units of the weights; above 0.
        beta1: the decay factor of the mean change, from 0 to less than 1.
        beta2: the decay factor of the mean squared change, from 0 to less than 1.
        tau: a weight whose changes are far smaller than this moves in smaller steps; above 0.

    Raises:
        ConfigurationError: an argument is out of its range.
    """
    return _Adam(
        _positive("adam: rate", rate),
        _fading("adam: beta1", beta1),
        _fading("adam: beta2", beta2),
        _positive("adam: tau", tau),
    )


def optimize(
    server: ServerRule, at: Vector, new: Vector, state: ServerState, layout: ModelLayout
) -> tuple[Vector, ServerState]:
    """Apply a server optimizer to the trained numbers. Statistics and counters keep their values from `new`."""
    if layout.trained is None:
        return server(at, new, state)
    stepped, state = server(at, np.where(layout.trained, new, at), state)
    return np.where(layout.trained, stepped, new), state


@dataclass(frozen=True, slots=True)
class _Momentum:
    beta: float
    rate: float

    def __call__(self, at: Vector, new: Vector, state: ServerState) -> tuple[Vector, ServerState]:
        change = np.subtract(new, at, dtype=np.float64)
        if state:
            change += self.beta * state[0]
        weights = self.rate * change
        weights += at
        return weights, (change,)

    def __repr__(self) -> str:
        return f"momentum({self.beta}, {self.rate})"


@dataclass(frozen=True, slots=True)
class _Adam:
    rate: float
    beta1: float
    beta2: float
    tau: float

    def __call__(self, at: Vector, new: Vector, state: ServerState) -> tuple[Vector, ServerState]:
        change = np.subtract(new, at, dtype=np.float64)
        before = state or (np.zeros_like(change), np.full_like(change, self.tau**2))
        mean = self.beta1 * before[0]  # The rest works in place, because allocation costs more than the sums.
        mean += (1 - self.beta1) * change
        square = np.square(change, out=change)
        square *= 1 - self.beta2
        square += self.beta2 * before[1]
        weights = np.sqrt(square)
        weights += self.tau
        np.divide(mean, weights, out=weights)
        weights *= self.rate
        weights += at
        return weights, (mean, square)

    def __repr__(self) -> str:
        return f"adam({self.rate}, {self.beta1}, {self.beta2}, {self.tau})"


def _fading(name: str, given: float) -> float:
    found = number(name, given)
    if not 0 <= found < 1:
        raise ConfigurationError(f"{name}={shown(given)}: use a number from 0 to less than 1")
    return found


def _positive(name: str, given: float) -> float:
    found = number(name, given)
    if not 0 < found < inf:
        raise ConfigurationError(f"{name}={shown(given)}: use a number above 0")
    return found
