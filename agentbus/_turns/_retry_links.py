"""Links a failed turn to an operator's retry, because a caller that has left knows only the failed turn's id."""

from __future__ import annotations

from contextlib import suppress

from ..errors import AgentBusError, StorageFull
from ..storage._key_value_bucket import Bucket
from ._journal_writer import key_of
from ._turn_lookup import FoundTurn

LINK_S = 7 * 86400
"""The TTL of a link, which outlasts the journal of the failed turn."""


async def link_retry(bucket: Bucket, agent: str, failed: str, retry: str) -> None:
    """Store the id of a retry that has been published."""
    with suppress(StorageFull):
        await bucket.put(_key(agent, failed), retry.encode(), ttl_s=LINK_S)


async def latest_retry(bucket: Bucket, turn: FoundTurn) -> FoundTurn:
    """Return the last retry of a turn, or else the turn itself."""
    with suppress(AgentBusError):  # Few turns have a link, so this read must not add a way to fail.
        while link := await bucket.get(_key(turn.agent, turn.id)):
            turn = turn._replace(id=link.value.decode())
    return turn


def _key(agent: str, turn: str) -> str:
    return f"{key_of(agent, turn)}-retried"
