"""Adds Laplace noise with OpenDP, and computes how large the noise of several owners is.

Reference: Dwork and Roth, "The Algorithmic Foundations of Differential Privacy", sections 3.3 and 3.5.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from importlib import import_module
from itertools import accumulate
from math import exp, lgamma, log
from typing import Any

from ..errors import ConfigurationError
from ._questions import TableQuery
from ._terms import MILLION

_LARGEST = 1 << 62
_OUTSIDE = 0.05


@cache
def opendp() -> Any:
    """Import OpenDP. Raises `ConfigurationError` if the extra is missing."""
    try:  # `opendp.prelude` would import scikit-learn and SciPy too, which takes seconds.
        for module in ("domains", "metrics", "measurements", "transformations", "mod"):
            import_module(f"opendp.{module}")
    except ModuleNotFoundError:
        raise ConfigurationError('opendp is not installed. Run pip install "agentbus-network[data]"') from None
    library = import_module("opendp")
    library.mod.enable_features("contrib")
    return library


def scales(sizes: Sequence[tuple[int, int]], millionths: int) -> list[float]:
    """Return the scale of the noise for each vector of an answer. The vectors get equal shares of epsilon."""
    # OpenDP rounds its own account of epsilon upwards, so the scale needs a little room.
    return [sensitivity * len(sizes) * MILLION / millionths * (1 + 1e-9) for _, sensitivity in sizes]


def _sensitivity(per_row: int, rows: int) -> int:
    """Return OpenDP's bound on how much `rows` rows can change a sum, if one row adds at most `per_row`."""
    dp = opendp()
    domain = dp.domains.vector_domain(dp.domains.atom_domain(bounds=(-per_row, per_row), T="i64"))
    return dp.transformations.make_sum(domain, dp.metrics.symmetric_distance()).map(rows)


def with_noise(vectors: Sequence[Sequence[int]], query: TableQuery, millionths: int) -> list[int]:
    """Add noise to the exact vectors, and join them.

    An asker computes `scales` without OpenDP. The owner releases nothing unless OpenDP's stability and privacy maps
    confirm that this scale keeps a whole person within the epsilon.
    """
    dp, sizes = opendp(), query.sizes
    space = dp.domains.vector_domain(dp.domains.atom_domain(T="i64")), dp.metrics.l1_distance(T="i64")
    numbers: list[int] = []
    for vector, per_row, scale in zip(vectors, query.per_row, scales(sizes, millionths), strict=True):
        measurement = dp.measurements.make_laplace(*space, scale=scale)
        if measurement.map(_sensitivity(per_row, query.rows_per_person)) > millionths / MILLION / len(sizes):
            raise RuntimeError("OpenDP reports a larger epsilon than the question has paid for")
        # An overflow would be an error that depends on the rows.
        numbers += measurement([max(-_LARGEST, min(_LARGEST, number)) for number in vector])
    return numbers


@cache
def margin_factor(owners: int) -> float:
    """Return the distance from 0 within which a sum of Laplace variables of scale 1 lies with a probability of 95 %.

    The sum is the difference of two gamma variables, which are the times at which two Poisson processes have had
    `owners` events each. It exceeds x if the first process has too few events during the second process (a negative
    binomial number) and the following time x (a Poisson number).
    """
    during = (exp(lgamma(owners + n) - lgamma(n + 1) - lgamma(owners) - (owners + n) * log(2)) for n in range(owners))
    at_most = list(accumulate(during))
    low, high = 0.0, 3.0 * owners + 1
    for _ in range(50):
        x = (low + high) / 2
        above = sum(exp(n * log(x) - x - lgamma(n + 1)) * at_most[owners - 1 - n] for n in range(owners))
        low, high = (x, high) if 2 * above > _OUTSIDE else (low, x)
    return high
