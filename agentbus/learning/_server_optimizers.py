"""Rules for the coordinator: how far the weights follow the learners, with a memory of earlier rounds. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import Protocol, TypeAlias

import numpy as np

from .._validation import number, shown
from ..errors import ConfigurationError
from ._layout import ModelLayout
from ._weights import Vector

ServerState: TypeAlias = tuple[Vector, ...]
"""What a server rule remembers: vectors of the size of the weights; none before the first round."""


class ServerRule(Protocol):
    """Makes the weights of the next round from those that the learners' rule gave."""

    def __call__(self, at: Vector, new: Vector, state: ServerState) -> tuple[Vector, ServerState]:
        """The next weights and state, in float64; the arguments stay as they are.

        Args:
            at: the weights that the round began with.
            new: what the rule made of the learners' updates.
            state: what this method returned in the last round, ``()`` in the first.
        """
        ...


def momentum(beta: float = 0.9, rate: float = 1.0) -> ServerRule:
    """Adds the changes of earlier rounds, which fade. A steady change comes to count ``rate / (1 - beta)`` times.

    Hsu et al. 2019, "Measuring the Effects of Non-Identical Data Distribution for Federated Visual Classification"
    (FedAvgM).

    Args:
        beta: what remains of earlier changes after a round, from 0 to less than 1.
        rate: the share of the sum that is added to the weights; above 0.

    Raises:
        ConfigurationError: an argument is out of its range.
    """
    return _Momentum(_fading("momentum: beta", beta), _positive("momentum: rate", rate))


def adam(rate: float = 0.01, beta1: float = 0.9, beta2: float = 0.99, tau: float = 1e-3) -> ServerRule:
    """Gives each weight a step of its own: about `rate` where the changes of all rounds agree, less where they differ.

    Reddi et al. 2020, "Adaptive Federated Optimization", algorithm 2 (FedAdam).

    Args:
        rate: the length of a step, in units of the weights; above 0.
        beta1: what remains of the mean change after a round, from 0 to less than 1.
        beta2: what remains of the mean square after a round, from 0 to less than 1.
        tau: changes far smaller than this make smaller steps; above 0.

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
        mean = self.beta1 * before[0]  # in place from here on: new memory costs more than the sums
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
