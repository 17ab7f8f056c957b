"""Shows what was spent of budgets, and gives back what killed processes have reserved."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, replace

from ...agents._requests import Speaker
from ...errors import AgentBusError, Conflict
from ...messaging._serialization import Pace
from ._balance_registry import open_bucket
from ._codec import decode, encode
from ._model import PLACE, SESSION_S, TURN_S, Account, Hold

LOOKS = 3
"""A process has ended if nobody listens for it so many times in a row."""
LOOK_S = 0.5


@dataclass(frozen=True, slots=True)
class BudgetInfo:
    """What one agent, team, session or turn has spent of a budget.

    Attributes:
        owner: who has declared the budget.
        name: the budget's.
        per: what it is for.
        key: of the account.
        account: the amounts, and who has reserved them.
    """

    owner: str
    name: str
    per: str
    key: str
    account: Account


async def list_budgets(speaker: Speaker, name: str = "*") -> tuple[BudgetInfo, ...]:
    """The accounts of all budgets of that name, the one that was changed last at the end. Raises `StorageFailed`."""
    bus = speaker._port().bus  # pyright: ignore[reportPrivateUsage]
    bucket = await open_bucket(bus.transport, bus.subjects.realm)
    found: list[BudgetInfo] = []
    for entry in await bucket.entries(f"*.{PLACE}.{name}.>"):
        owner, _, budget, per, *_ = entry.key.split(".")
        found.append(BudgetInfo(owner, budget, per, entry.key, decode(entry.value, f"budget {budget!r}")))
    return tuple(found)


async def free(speaker: Speaker, name: str) -> tuple[tuple[BudgetInfo, Hold], ...]:
    """Gives back to the budgets of that name what ended processes had reserved. What their last calls have cost,
    up to a second before their end, is not counted then.

    Returns:
        What was given back, and to which account.

    Raises:
        Unauthorized: only nodes that are enrolled for the owner's name may do that.
        StorageFailed: the storage did not answer.
    """
    bus = speaker._port().bus  # pyright: ignore[reportPrivateUsage]
    bucket = await open_bucket(bus.transport, bus.subjects.realm)
    freed: list[tuple[BudgetInfo, Hold]] = []
    for info in await list_budgets(speaker, name):
        gone = {hold.id for hold in info.account.holds if await _has_ended(speaker, hold)}
        ttl_s = {"turn": TURN_S, "session": SESSION_S}.get(info.per)
        while gone and (entry := await bucket.get(info.key)) is not None:
            account = decode(entry.value, f"budget {name!r}")
            holds = tuple(hold for hold in account.holds if hold.id not in gone)
            with suppress(Conflict):  # another process has changed it: once more
                await bucket.update(info.key, encode(replace(account, holds=holds)), entry.revision, ttl_s=ttl_s)
                freed += [(info, hold) for hold in account.holds if hold.id in gone]
                break
    return tuple(freed)


async def _has_ended(speaker: Speaker, hold: Hold) -> bool:
    """Whether nobody listens for a process, also after a while: it may have lost its link for a moment."""
    port = speaker._port()  # pyright: ignore[reportPrivateUsage]
    inbox = port.bus.inbox_of(hold.node, hold.epoch)
    for look in range(LOOKS):
        if look:
            await asyncio.sleep(LOOK_S)
        nobody = asyncio.Event()
        try:
            port.notify(inbox, Pace(), nobody.set)
            async with asyncio.timeout(LOOK_S):
                await nobody.wait()
        except (AgentBusError, TimeoutError):
            return False
    return True
