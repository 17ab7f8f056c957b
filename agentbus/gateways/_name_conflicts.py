"""Checks that a client's name is free. Otherwise the client would act with the rights of an agent or a node."""

from __future__ import annotations

from collections.abc import Sequence

from ..agents._context import Context
from ..errors import ConfigurationError, DeadlineExceeded, NoResponders, SchemaMismatch

PROBE_S = 1.0


async def check_unused(ctx: Context, name: str, served: Sequence[str]) -> None:
    """Raise `ConfigurationError` if an agent or a node has this name."""
    known = {ctx.me, ctx.node, *served, *(each for peer in ctx.peers.alive() for each in (peer.id.name, peer.node))}
    if name in known or await _is_agent(ctx, name):
        raise ConfigurationError(
            f"the client {name!r} has the name of an agent or a node. Give the client another name"
        )


async def _is_agent(ctx: Context, name: str) -> bool:
    try:
        await ctx.describe(name, timeout_s=PROBE_S)
    except (NoResponders, DeadlineExceeded):
        return False
    except SchemaMismatch:  # An agent of an older release has answered.
        pass
    return True
