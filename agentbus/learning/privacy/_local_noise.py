"""Differential privacy of single examples, added by each learner while it trains: nobody else is trusted.

It protects each example in a learner's data from all who get its updates, the coordinator too, also if they know all
other examples. It does not hide that the learner took part, how many examples it has, its metrics, or what is true of
many of its examples. Whoever has several examples in the data, at one learner or at several, is protected less.

::

    def fit(self, weights, plan):
        for _ in range(plan["steps"]):
            drawn = self.rng.random(len(self.x)) < plan["batch"] / len(self.x)      # each example for itself
            single = gradients(weights, self.x[drawn], self.y[drawn])               # one for each example
            step = noisy_gradients(single, sigma=4.0, clip=1.0, batch=plan["batch"])
            weights = [each - 0.1 * change for each, change in zip(weights, step)]
        return Update(weights, samples=len(self.x))

    epsilon(sample=batch / len(x), sigma=4.0, rounds=steps * rounds, delta=1e-5)    # of this learner's examples
"""

from __future__ import annotations

from math import inf
from typing import Any

import numpy as np

from ..._validation import number, shown
from ...errors import ConfigurationError
from .._weights import Array, Weights
from ._secure_random import normal


def noisy_gradients(
    gradients: Weights, *, sigma: float, clip: float, batch: float, rng: np.random.Generator | None = None
) -> list[Array]:
    """The mean gradient of a batch: each example's is shortened to `clip`, and Gaussian noise is added to their sum.

    Abadi et al. 2016, "Deep Learning with Differential Privacy" (DP-SGD).

    Args:
        gradients: for each array of weights one of its shape with another axis before it, that of the examples. An
            example's gradient is all that it has in these arrays. There may be no examples.
        sigma: the noise's standard deviation, as a multiple of `clip`.
        clip: the greatest Euclidean length of an example's gradient.
        batch: how many examples are drawn on average. The sum is divided by it.
        rng: makes the noise repeatable, for tests. Without it, the noise comes from the operating system's
            cryptographically secure generator.

    Returns:
        Arrays of the shapes of the weights, and of the types of the gradients.

    Raises:
        ConfigurationError: a number is out of its range, or the arrays differ in their number of examples.
    """
    sigma, clip, batch = number("sigma", sigma), number("clip", clip), number("batch", batch)
    if not (0 <= sigma < inf and 0 < clip < inf and 0 < batch < inf):
        given = f"sigma={shown(sigma)}, clip={shown(clip)}, batch={shown(batch)}"
        raise ConfigurationError(f"noisy_gradients({given}): use sigma from 0, clip and batch above 0")
    counts = {each.shape[:1] for each in gradients}
    if len(counts) != 1 or () in counts:
        raise ConfigurationError(
            "noisy_gradients: use arrays whose first axis is that of the examples, all equally long"
        )
    squares: Any = sum(np.square(each, dtype=np.float64).sum(tuple(range(1, each.ndim))) for each in gradients)
    factors = clip / np.maximum(np.sqrt(squares), clip)
    found: list[Array] = []
    for each in gradients:
        total = np.tensordot(factors, each, 1) + normal(sigma * clip, each.shape[1:], rng)
        found.append((total / batch).astype(each.dtype))
    return found
