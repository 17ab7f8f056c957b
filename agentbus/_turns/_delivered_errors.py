"""Finds out whether the error of a failed turn has reached a caller.

The host that serves the caller confirms the delivery. If another process has run the turn, the confirmation is a
short-lived key. A caller that reads the journal itself confirms nothing, so its turn is listed needlessly at worst.
"""

from __future__ import annotations

import asyncio
from collections.abc import Generator
from contextlib import contextmanager, suppress

from .._concurrency._tasks import wait_for_event
from .._support._storage_defaults import FORGOTTEN_S
from ..agents._handler_context import Context, bus_of
from ..errors import AgentBusError
from ..messaging._bus import Bus
from ._journal_store import JournalStore
from ._journal_writer import key_of

PAUSES_S = (0.05, 0.25, 0.7, 1.0)
"""The pauses between the checks for a confirmation."""


@contextmanager
def accepting_confirmation(ctx: Context, turn: str) -> Generator[None]:
    """Enclose the run of a turn, so that a confirmation from this process needs no write."""
    confirmations = bus_of(ctx).shared(_confirmations)
    own = asyncio.Event()
    is_first = confirmations.setdefault((ctx.me, turn), own) is own  # A repeated request has a second event.
    try:
        yield
    finally:
        if is_first:
            del confirmations[ctx.me, turn]


async def confirm_error_delivery(ctx: Context, turn: str) -> None:
    """Record that a caller is about to receive the stored error of a turn."""
    if (confirmed := _local_confirmation(ctx, turn)) is not None:
        confirmed.set()
        return
    with suppress(AgentBusError):
        bucket = await bus_of(ctx).shared(JournalStore).bucket()
        await bucket.put(_key(ctx.me, turn), b"1", ttl_s=FORGOTTEN_S)


async def is_error_delivered(ctx: Context, turn: str) -> bool:
    """Wait briefly for the confirmation of a turn that has just failed."""
    confirmed = _local_confirmation(ctx, turn) or asyncio.Event()
    bucket = await bus_of(ctx).shared(JournalStore).bucket()
    for pause_s in PAUSES_S:
        if await wait_for_event(confirmed, pause_s) or await bucket.get(_key(ctx.me, turn)):
            return True
    return False


def _local_confirmation(ctx: Context, turn: str) -> asyncio.Event | None:
    return bus_of(ctx).shared(_confirmations).get((ctx.me, turn))


def _confirmations(_: Bus) -> dict[tuple[str, str], asyncio.Event]:
    """Create a node's table of the turns that it runs, by agent and turn."""
    return {}


def _key(agent: str, turn: str) -> str:
    return f"{key_of(agent, turn)}-delivered"
