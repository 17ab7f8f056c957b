"""Gaussian noise from the operating system's cryptographically secure generator.

The generators of numpy are predictable: an observer who recovers their state from some noise can subtract the rest.
"""

from __future__ import annotations

import os
from math import prod, tau

import numpy as np
from numpy.typing import NDArray

BLOCK = 1 << 16
"""Numbers that are made at once, so that a large model needs little extra memory."""


def normal(deviation: float, shape: tuple[int, ...], rng: np.random.Generator | None) -> NDArray[np.float64]:
    """Return Gaussian noise with mean 0, from `rng` if one is given and otherwise from the secure generator."""
    if rng is not None:
        return rng.normal(0.0, deviation, shape)
    found = np.empty(prod(shape))
    for start in range(0, found.size, BLOCK):
        part = found[start : start + BLOCK]
        part[:] = _standard_normal((part.size + 1) // 2)[: part.size]
    found *= deviation
    return found.reshape(shape)


def _standard_normal(pairs: int) -> NDArray[np.float64]:
    """Turn pairs of uniform numbers into pairs of independent Gaussian numbers (the Box-Muller transform)."""
    bits = np.frombuffer(os.urandom(16 * pairs), np.uint64).reshape(2, pairs)
    uniform = (bits + 0.5) * 2.0**-64  # above 0, so that the logarithm is finite
    radius, angle = np.sqrt(-2.0 * np.log(uniform[0])), tau * uniform[1]
    return np.concatenate([radius * np.cos(angle), radius * np.sin(angle)])
