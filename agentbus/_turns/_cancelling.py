"""Cancels a turn by its id, through the agent that owns its journal."""

from __future__ import annotations

from functools import partial

from .._support._storage_defaults import STORAGE_S
from ..agents._cross_thread_calls import in_loop
from ..agents._request_and_gather import Speaker
from ..messaging._encoding._caller_scope import CallerScope
from ..messaging._ports._sending_port import Port
from ..storage.turns._model import missing
from ._codec import CancelTurn, TurnCancelled
from ._journal_store import JournalStore
from ._retry_links import latest_retry
from ._turn_lookup import FoundTurn, find_turn


async def cancel(speaker: Speaker, port: Port, turn: str) -> None:
    """See `Node.cancel`."""
    scope = speaker._caller_scope()  # pyright: ignore[reportPrivateUsage]
    found = await in_loop(port, partial(_find, port, turn, scope))
    if found is None:
        raise missing(turn)
    await speaker.request(CancelTurn(id=found.id), TurnCancelled, to=found.agent, timeout_s=STORAGE_S)


async def _find(port: Port, turn: str, scope: CallerScope) -> FoundTurn | None:
    bucket = await port.bus.shared(JournalStore).bucket()
    found = await find_turn(port.bus, bucket, turn, scope)
    return None if found is None else await latest_retry(bucket, found)
