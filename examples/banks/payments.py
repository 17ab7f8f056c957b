"""Generates synthetic payments from a seed."""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np

from ..logistic import Cases

BANKS: Mapping[str, int] = {
    "alder": 9000,
    "birch": 6000,
    "cedar": 4000,
    "elm": 3000,
    "fir": 2000,
    "hazel": 1500,
    "oak": 1000,
    "pine": 700,
}
"""How many payments each bank has."""
POISONER = "elm"
FRAUDS = 0.02
"""The share of payments that are frauds."""
SIGNS = np.array([2.5, 1.8, 2.0, 1.5, 1.5, -1.2])
"""The distance of a typical fraud from honest payments, in standard deviations. The features are the amount, distance
from home, payments in the last hour, hour of the night, newness of the payee, and age of the account.
"""
UNLIKE = 0.25
"""How much the customers of two banks differ, in the same unit."""
TESTS = 2000
"""The number of test payments from each bank."""


def generate(seed: int) -> tuple[dict[str, Cases], Cases]:
    """Return each bank's training payments by name, and the test payments of all banks."""
    rng = np.random.default_rng(seed)
    own: dict[str, Cases] = {}
    tests: list[Cases] = []
    for name, count in BANKS.items():
        customers = rng.normal(0, UNLIKE, len(SIGNS))
        fraud = (rng.random(count + TESTS) < FRAUDS).astype(np.float64)
        boldness = rng.uniform(0.4, 1.6, len(fraud)) * fraud
        x = rng.normal(customers, 1, (len(fraud), len(SIGNS))) + boldness[:, None] * SIGNS
        cases = Cases(np.column_stack([x, np.ones(len(x))]), fraud)
        own[name] = cases.pick(np.arange(count))
        tests.append(cases.pick(np.arange(count, len(cases))))
    return own, Cases(np.concatenate([each.x for each in tests]), np.concatenate([each.y for each in tests]))
