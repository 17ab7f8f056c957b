"""Finds a turn by the id of its journal, or by the id that its caller has chosen.

Chosen ids are easy to guess, so a gateway's user or client reaches only the turns that it owns (see `CallerScope`).
"""

from __future__ import annotations

from typing import NamedTuple

from ..errors import Refused
from ..messaging._bus import Bus
from ..messaging._encoding._caller_scope import CallerScope
from ..messaging._encoding._idempotency import chosen_request_id
from ..storage._key_value_bucket import Bucket
from ..storage._store_access import few_entries, get_confirmed
from ..transports._format_version import migration_time_s
from ._addresses import TurnAddress, plain_receipt_key, receipt_key, receipts_key
from ._codec import TurnReceipt, decode_joined, decode_owner
from ._earlier_owners import earlier_chosen_turns
from ._journal_writer import key_of


class FoundTurn(NamedTuple):
    """The agent of a turn, the id of its journal, and its `CallerScope.owner`."""

    agent: str
    id: str
    owner: str


async def find_turn(bus: Bus, bucket: Bucket, turn: str, scope: CallerScope) -> FoundTurn | None:
    """Return the turn that an id refers to for this caller, at any agent. The caller's own turns have priority.

    Raises:
        Refused: Several turns have this id.
    """
    what = f"turn {turn}"
    for first in await few_entries(bucket, f"{key_of('*', turn)}.0"):
        owner, is_chosen = decode_owner(first.value, what)
        if not is_chosen and (not scope.owner or scope.owns(owner)):
            return FoundTurn(first.key.partition(".")[0], decode_joined(first.value, what) or turn, owner)
    found = await _with_chosen_id(bucket, turn, scope.owner)
    if migration_time_s(bus.transport):
        found += [FoundTurn(*each) for each in await earlier_chosen_turns(bus, bucket, "*", turn, scope)]
    if not found and not scope.owner:
        found = await _with_chosen_id(bucket, turn, "*")
    found = list(dict.fromkeys([each for each in found if each.owner == scope.owner] or found))
    if len(found) > 1:
        agents = ", ".join(sorted({repr(each.agent) for each in found}))
        raise Refused(
            f"{len(found)} turns have the id {turn!r}, at {agents}. Select the turn with "
            f"turn(Agent.method, to=..., id={turn!r}), or pass the `id` attribute of the request's stream."
        )
    return found[0] if found else None


async def _with_chosen_id(bucket: Bucket, chosen: str, owner: str) -> list[FoundTurn]:
    entries = await few_entries(bucket, f"{receipts_key('*', chosen_request_id(chosen), owner)}.*")
    receipts = ((entry.key.partition(".")[0], TurnReceipt.FromString(entry.value)) for entry in entries)
    return [FoundTurn(agent, receipt.turn, receipt.owner) for agent, receipt in receipts]


async def find_receipt(
    bus: Bus, bucket: Bucket, address: TurnAddress, request_type: str = "", *, confirmed: bool = True
) -> TurnReceipt | None:
    """Return the receipt of a turn that a host has accepted. Without the type of the request, this is slower."""
    agent, request_id, owner = address.agent, address.request_id, address.owner
    if request_type:
        key = receipt_key(agent, request_id, owner, request_type)
        entry = await (get_confirmed(bucket, key) if confirmed else bucket.get(key))
        if entry is None and migration_time_s(bus.transport):
            entry = await bucket.get(plain_receipt_key(agent, request_id, owner, request_type))
        if entry is not None:
            return TurnReceipt.FromString(entry.value)
    else:
        for entry in await few_entries(bucket, f"{receipts_key(agent, request_id, owner)}.*"):
            if (receipt := TurnReceipt.FromString(entry.value)).behavior == address.method:
                return receipt
    return None
