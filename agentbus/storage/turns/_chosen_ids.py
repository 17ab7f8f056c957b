"""Gives each caller its own turn for a chosen id, and finds that turn again.

A journal's first value names its owner (see `CallerScope`). The first caller's turn has the chosen id itself, so that
agents can follow it. Each further caller's turn has a derived id. Somebody may have chosen that derived id too, and
then the id is derived once more.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from ...messaging._bus import Bus
from ...messaging._encoding._caller_scope import ANY_CLIENT, CallerScope
from .._key_value_bucket import Bucket
from .._store_access import backend_of, few_entries
from ._codec import decode_joined, decode_owner
from ._earlier_owners import client_of_turn
from ._journal_feed import JournalFeeds
from ._journal_writer import TurnJournal, key_of
from ._lost_journals import renew_unclaimed


class FoundTurn(NamedTuple):
    """A turn, and the contents of its journal's first value."""

    agent: str
    id: str
    owner: str
    is_chosen: bool


def _derived(turn: str, owner: str) -> str:
    return f"{turn} {owner or 'unscoped'}"


async def reserve_turn(
    bus: Bus,
    bucket: Bucket,
    agent: str,
    chosen: str,
    scope: CallerScope,
    on_found: Callable[[], None] = lambda: None,
    admit: Callable[[], Awaitable[None]] | None = None,
    admission: bytes = b"",
) -> str:
    """Create or find a caller's journal for a chosen id, and return the id of its turn.

    `admit` is called before a journal is created, and may raise an error. For `admission`, see `TurnJournal`.
    """

    async def found(turn: str) -> str:
        on_found()
        await renew_unclaimed(bus, bucket, key_of(agent, turn))
        return turn

    if scope.is_client:
        earlier = _derived(chosen, ANY_CLIENT)
        if (owner := await _owner_of(bus, bucket, agent, earlier, scope)) and scope.owns(owner):
            return await found(earlier)
    while True:
        # The derived id comes first, because its journal can outlive the first caller's journal.
        derived = _derived(chosen, scope.owner)
        while (owner := await _owner_of(bus, bucket, agent, derived, scope)) is not None:
            if owner == scope.owner:
                return await found(derived)
            derived = _derived(derived, scope.owner)
        owner = await _owner_of(bus, bucket, agent, chosen, scope)
        if owner is not None and scope.owns(owner):
            return await found(chosen)
        if admit is not None:
            await admit()
        for turn in (chosen, derived) if owner is None else (derived,):
            journal = TurnJournal(bucket, key_of(agent, turn), turn, bus.shared(JournalFeeds), admission)
            if await journal.reserve(scope):
                return turn


async def _owner_of(bus: Bus, bucket: Bucket, agent: str, turn: str, scope: CallerScope) -> str | None:
    first = await backend_of(bucket).latest(f"{key_of(agent, turn)}.0", confirmed=True)
    if first is None or first.entry.deleted:
        return None
    owner, _ = decode_owner(first.entry.value, f"turn {turn}")
    return await client_of_turn(bus, agent, turn, first.time_s) if owner == ANY_CLIENT and scope.is_client else owner


async def find_turn(bus: Bus, bucket: Bucket, turn: str, scope: CallerScope) -> FoundTurn | None:
    """Return the turn that an id refers to for this caller, at any agent.

    The caller's own turn has priority. A user or client never gets a turn whose id was chosen by another user or
    client.
    """
    direct = await _turns_with_id(bucket, turn)
    if own := [each for each in direct if each.owner == scope.owner or not each.is_chosen]:
        return own[0]
    derived = _derived(turn, scope.owner)
    while found := await _turns_with_id(bucket, derived):
        if own := [each for each in found if each.owner == scope.owner]:
            return own[0]
        derived = _derived(derived, scope.owner)
    for index, each in enumerate(direct):
        if each.owner == ANY_CLIENT and scope.is_client:
            direct[index] = each._replace(owner=await _owner_of(bus, bucket, each.agent, turn, scope) or ANY_CLIENT)
    return next((each for each in direct if not scope.owner or not each.owner or scope.owns(each.owner)), None)


async def _turns_with_id(bucket: Bucket, turn: str) -> list[FoundTurn]:
    values = await few_entries(bucket, f"{key_of('*', turn)}.0")
    what = f"turn {turn}"
    return [
        FoundTurn(each.key.partition(".")[0], decode_joined(each.value, what) or turn, *decode_owner(each.value, what))
        for each in values
    ]
