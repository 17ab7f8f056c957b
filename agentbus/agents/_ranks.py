"""The priority and the tenant of running work."""

from __future__ import annotations

from .._support._line import NO_RANK, Rank
from ._handler_context import Context


def rank_of(ctx: Context) -> Rank:
    """Return the rank that the handler's method has computed, or else the rank that its message has inherited."""
    inbound = ctx._inbound  # pyright: ignore[reportPrivateUsage]
    return NO_RANK if inbound is None else inbound.rank(ctx._index, ctx.me)  # pyright: ignore[reportPrivateUsage]
