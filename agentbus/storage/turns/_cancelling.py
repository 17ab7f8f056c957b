"""Cancels a turn by its id, through the agent that owns its journal."""

from __future__ import annotations

from functools import partial

from ...agents._cross_thread_calls import in_loop
from ...agents._request_and_gather import Speaker
from ...messaging._sending_port import Port
from ._codec import CancelTurn, TurnCancelled
from ._journal_store import JournalStore
from ._journal_writer import key_of
from ._model import missing


async def cancel(speaker: Speaker, port: Port, turn: str) -> None:
    """See `Node.cancel`."""
    found = await in_loop(port, partial(_agent_of, port, turn))
    await speaker.request(CancelTurn(id=turn), TurnCancelled, to=found)


async def _agent_of(port: Port, turn: str) -> str:
    """Return the name of the agent that runs a turn. Raises `TurnNotFound`."""
    bucket = await port.bus.shared(JournalStore).bucket()
    keys = await bucket.keys(f"{key_of('*', turn)}.0")
    if not keys:
        raise missing(turn)
    return keys[0].partition(".")[0]
