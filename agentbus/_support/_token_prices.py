"""The formula for the price of a model call, on which budgets and metrics must agree."""

from __future__ import annotations

from collections.abc import Sequence


def price_of_tokens[N: (int, float)](
    price: Sequence[N], asked: int, answered: int, cached: int, cache_written: int
) -> N:
    """Return the cost in millionths of the price's unit. See `Price` and `Usage` for the arguments."""
    total = answered * price[1]
    for reported, rate in zip((cached, cache_written), price[2:], strict=False):
        tokens = max(0, min(reported, asked))  # A wrong count must not make the cost negative.
        total += tokens * rate
        asked -= tokens
    return total + asked * price[0]
