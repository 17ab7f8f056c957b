"""Releases the sessions of an ended turn. The journal lists them, because a turn can end without its handler."""

from __future__ import annotations

from .. import _upward as upward
from ..agents._handler_context import Context
from ..errors import AgentBusError, StorageFull
from ._replay_state import ReplayState


async def release_sessions(ctx: Context, turn: str, replay: ReplayState) -> None:
    """Let the next turn of each session start. Any process of the turn's agent may call this, and may repeat it.

    The error of an outage is raised, so that the turn's event is delivered again.
    """
    for held in replay.sessions:
        try:
            await upward.release_session(ctx, turn, held)
        except AgentBusError as error:
            if error.retryable and not isinstance(error, StorageFull):
                raise
            # The waiting turns also check this turn's journal from time to time.
            ctx.log.warning("the session of an ended turn will be released late", turn=turn, error=str(error))
