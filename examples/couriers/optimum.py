"""Computes the optimal plan for a day, with all costs known in advance.

If every job can go to its cheapest courier, that plan is optimal. Otherwise the plan is an assignment problem, with one
lot for each job that a courier may do and one bidder for each job. Bertsekas' auction (`agentbus.market.assign`) solves
this problem exactly for integer costs.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import lru_cache

from agentbus.market import assign


def least_cost(costs: Sequence[Sequence[int]], limit: int) -> int:
    """Return the minimum cost of doing all of these jobs.

    Args:
        costs: a row for each job, and a column for each courier.
        limit: the maximum number of jobs per courier. The couriers together must be able to do all jobs.
    """
    return -_greatest(tuple(tuple(-cost for cost in row) for row in costs), limit)


def best_welfare(values: Sequence[int], costs: Sequence[Sequence[int]], limit: int) -> int:
    """Return the maximum total of value minus cost. Jobs that cost more than their value are skipped."""
    gains = (tuple(max(0, value - cost) for cost in row) for value, row in zip(values, costs, strict=True))
    return _greatest(tuple(row for row in gains if max(row)), limit)


@lru_cache(maxsize=64)  # several casts may do the same jobs
def _greatest(gains: tuple[tuple[int, ...], ...], limit: int) -> int:
    choices = [row.index(max(row)) for row in gains]
    if max(Counter(choices).values(), default=0) <= limit:
        return sum(max(row) for row in gains)
    lots = [[gain for gain in row for _ in range(limit)] for row in gains]
    return sum(row[lot] for row, lot in zip(lots, assign(lots), strict=True) if lot is not None)
