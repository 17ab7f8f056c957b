"""A clinic is a learner that trains on its own cases, optionally with noise for differential privacy."""

from __future__ import annotations

import numpy as np

from agentbus.learning import Learner, Plan, Update, Weights, noisy_gradients, sigma_for

from ..federated import ROUNDS
from ..logistic import Array, Cases, gradients

SHARE = 0.25
"""The probability that a case is sampled in a step."""
STEPS, RATE, CLIP = 5, 0.5, 1.0
DELTA = 1e-5


class Clinic(Learner):
    """Trains on its own cases.

    Args:
        cases: the training data, which never leave the clinic.
        sigma: the noise multiplier, or 0 for no noise.
        seed: the seed for sampling cases. Privacy requires None, so that the samples are unpredictable.
    """

    def __init__(self, cases: Cases, *, sigma: float = 0.0, seed: int | None = None) -> None:
        self.cases = cases
        self.sigma = sigma
        self.rng = np.random.default_rng(seed)

    def fit(self, weights: Weights, plan: Plan) -> Update:
        """Train for a few steps, starting from the global weights."""
        return Update([practise(weights[0], self.cases, plan["steps"], self.rng, self.sigma)], len(self.cases))


def practise(weights: Array, cases: Cases, steps: int, rng: np.random.Generator, sigma: float = 0.0) -> Array:
    """Return the weights after a few steps of minibatch gradient descent."""
    batch = SHARE * len(cases)
    for _ in range(steps):
        single = gradients(weights, cases.pick(rng.random(len(cases)) < SHARE))
        if sigma:
            (step,) = noisy_gradients([single], sigma=sigma, clip=CLIP, batch=batch)
        else:
            step = single.sum(0) / batch
        weights = weights - RATE * step
    return weights


def noise_for(epsilon: float) -> float:
    """Return the sigma that gives each case this epsilon over a whole training run. All clinics use the same sigma."""
    return sigma_for(epsilon, sample=SHARE, rounds=ROUNDS * STEPS, delta=DELTA)
