"""Warns of unfinished turns whose durable method a release has renamed or removed.

Each method has its own consumer, so nothing delivers these turns to the new release. Agents may not list consumers, but
the subjects in the log name all methods that have had turns.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from .._support._subjects import type_token
from ..agents._handler_context import Context, bus_of, host_of
from ..errors import AgentBusError
from ..messaging._encoding._serialization import full_name
from ..transports._interface import ConsumerSpec, Inspecting
from ..transports._stream_specs import DetailedPosition
from ._codec import TurnAsked
from ._journal_store import JournalStore
from ._parked_turns import STRANDED_S
from ._stranded_turns import is_method_gone

LONGEST_PAUSE_S = 3600.0
"""The pause between two checks doubles up to this limit, except while another copy may run such turns."""


async def warn_of_orphaned_queues(ctx: Context, consumer: ConsumerSpec) -> None:
    """Check the methods that this copy lacks, until cancelled. `consumer` belongs to any method of the agent."""
    pause_s = STRANDED_S
    while True:
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
        with suppress(AgentBusError):
            for method in await _foreign_methods(ctx, consumer):
                with suppress(AgentBusError):  # An operator may have removed the method's consumer.
                    if not (count := await _unfinished_turns(ctx, consumer.stream, method)):
                        continue
                    if await is_method_gone(ctx, await bus_of(ctx).shared(JournalStore).bucket(), method):
                        _warn(ctx, method, count)
                    else:
                        pause_s = STRANDED_S


async def _foreign_methods(ctx: Context, consumer: ConsumerSpec) -> list[str]:
    pattern = f"{consumer.filters[0].rpartition('.')[0]}.*"
    methods = {subject.rpartition(".")[2] for subject in await ctx.transport.subjects(consumer.stream, pattern)}
    return sorted(methods - {spec.name for spec in host_of(ctx).behaviors.rpc if spec.durable})


async def _unfinished_turns(ctx: Context, log: str, method: str) -> int:
    if not isinstance(transport := ctx.transport, Inspecting):
        return 0
    position = await transport.consumer_position(log, f"turns-{ctx.me}-{method}--{type_token(full_name(TurnAsked))}")
    return position.waiting + (position.unsettled if isinstance(position, DetailedPosition) else 0)


def _warn(ctx: Context, method: str, count: int) -> None:
    remove = bus_of(ctx).subjects.command(f"durable rm turns-{ctx.me}-{method}")
    ctx.log.warning(
        f"turns cannot continue, because no running copy has their durable method {method!r}. Run a release with that "
        f"method until the turns have ended. To discard the turns instead, cancel them and run `{remove}`",
        behavior=method,
        turns=count,
    )
