"""Ends a waiting turn whose durable method a release has renamed or removed, so that its session can continue.

During a rollout, another process may still have the method. Such a process reacts to a wake-up, so the turn is woken
first, and fails only if nothing happens.
"""

from __future__ import annotations

from ...agents._handler_context import Context, bus_of, host_of
from ...errors import HandlerFailed
from ._journal_store import JournalStore
from ._parked_turns import read_wait, wake_turn
from ._turn_runner import after_end

STRANDED_S = 120.0
"""Seconds within which a process that has the method continues a woken turn."""


async def fail_if_stranded(ctx: Context, turn: str) -> bool:
    """Check an open turn of this agent, and return whether it was ended. Raises the errors of the storage."""
    journals = bus_of(ctx).shared(JournalStore)
    wait = await read_wait(await journals.bucket(), ctx.me, turn)
    if wait is None or any(spec.durable and spec.name == wait.behavior for spec in host_of(ctx).behaviors.rpc):
        return False
    if not wait.woken:
        await wake_turn(ctx, turn)
        return False
    if ctx.clock() < wait.woken_s + STRANDED_S:
        return False
    error = HandlerFailed(
        f"no running copy of agent {ctx.me!r} has the durable method {wait.behavior!r}, which began this turn. Keep a "
        "durable method until its turns have ended.",
        error_type="Lost",
    )
    journal = await journals.journal(ctx.me, turn)
    await journal.cancel(error)
    ctx.log.error("a waiting turn has failed", turn=turn, behavior=wait.behavior, error=str(error))
    await after_end(ctx, turn, await journal.read())
    return True
