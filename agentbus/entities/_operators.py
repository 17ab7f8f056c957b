"""What the operators' commands need from both entities and checkpointed agents."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from typing import Any, cast

from ..agents._decorators import rpc
from ..agents._handler_context import Context
from ..errors import Unauthorized
from ..runtime._durable._durable_consumer import OPERATOR
from ._codec import EntityTypes, EntityWorkSkipped, RemoveEntityType, SkipEntityWork
from ._context import EntityContext
from ._engine import PartitionEngine
from ._keyed_runner import KeyedRunner


def require_operator(ctx: Context) -> None:
    """Raise `Unauthorized` unless an operator has sent the request, or the realm has no identities."""
    inbound = ctx._inbound
    if inbound is not None and inbound.opened is not None and inbound.opened.role != OPERATOR:
        raise Unauthorized(f"{ctx.sender!r} may not administer the entity {ctx.me!r}. Use an operator's identity.")


@rpc(SkipEntityWork, EntityWorkSkipped, key="key", read_only=True)  # It must not wait for the blocked key.
async def _skip_entity_work(_agent: object, _: SkipEntityWork, ctx: EntityContext[Any]) -> EntityWorkSkipped:
    require_operator(ctx)
    return await cast("KeyedRunner[PartitionEngine]", ctx._host).service.scheduler.skipper.skip(ctx.key)


@rpc(RemoveEntityType, EntityTypes)
async def _remove_entity_type(_agent: object, request: RemoveEntityType, ctx: Context) -> EntityTypes:
    require_operator(ctx)
    return await cast("KeyedRunner[PartitionEngine]", ctx._host).service.remove_type(request)


skip_entity_work = _skip_entity_work
remove_entity_type = _remove_entity_type
