"""Checks that a client's name is free. Otherwise the client would act with the rights of an agent or a node."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Sequence

from google.protobuf.empty_pb2 import Empty

from ..agents._handler_context import Context
from ..errors import AgentBusError, ConfigurationError, DeadlineExceeded, NoResponders, SchemaMismatch

PROBE_S = 1.0


async def check_unused(ctx: Context, name: str, served: Sequence[str]) -> None:
    """Raise `ConfigurationError` if a running agent or node has this name."""
    known = {ctx.me, ctx.node, *served, *(each for peer in ctx.peers.alive() for each in (peer.id.name, peer.node))}
    if name in known or any(await asyncio.gather(_is_agent(ctx, name), _is_node(ctx, name))):
        raise ConfigurationError(f"the client {name!r} has the name of an agent or a node. Rename the client")


async def _is_agent(ctx: Context, name: str) -> bool:
    try:
        await ctx.describe(name, timeout_s=PROBE_S)
    except NoResponders, DeadlineExceeded:
        return False
    except SchemaMismatch:  # The description is invalid, but something has answered under this name.
        pass
    return True


async def _is_node(ctx: Context, name: str) -> bool:
    """A node without agents answers nothing, but the broker reports whether anyone subscribes to its inbox.

    A program such as `agentbus tap` may subscribe to all inboxes. So we also ask for a name that nobody has.
    """
    return await _has_inbox(ctx, name) and not await _has_inbox(ctx, secrets.token_hex(8))


async def _has_inbox(ctx: Context, node: str) -> bool:
    try:
        await ctx.request(Empty(), Empty, plain=True, subject=f"{ctx.realm}.in.{node}.0", timeout_s=PROBE_S)
    except AgentBusError as error:
        return isinstance(error, DeadlineExceeded)
    return True
