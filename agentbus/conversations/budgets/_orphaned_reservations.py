"""Settles the reservations of processes that have ended without settling them.

The spent part of such a reservation is unknown. Releasing the reservation would let a process that keeps crashing
exceed any limit, so the whole reservation is charged, as for a cancelled call. `agentbus budget free` refunds that
charge.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from ..._concurrency._retry import retry
from ..._concurrency._tasks import OwnedTasks, cancel, cancel_and_wait
from ..._lowlevel import Bus, Port
from ..._support._storage_defaults import STORAGE_S
from ...errors import AgentBusError, Conflict
from ...storage import Bucket
from ._codec import decode, encode
from ._machine import with_orphans_charged
from ._model import AccountLocation, Hold

GRACE_S = 30.0
"""Seconds for which a reservation must stay unchanged before its process is probed. A process may be reconnecting."""
LOOKS = 3
"""A process counts as dead after this many consecutive checks find no subscriber for it."""
LOOK_S = 0.5


class OrphanedReservations:
    """Watches other processes' reservations in the accounts that a node writes. Get it with ``bus.shared``."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._watched: dict[str, asyncio.TimerHandle] = {}
        self._tasks = OwnedTasks()

    async def aclose(self) -> None:
        cancel(*self._watched.values())
        await cancel_and_wait(*self._tasks)

    def watch(self, port: Port, bucket: Bucket, place: AccountLocation, holds: Sequence[Hold]) -> None:
        """Settle these reservations later if they are still unchanged, and their processes have ended."""
        foreign = [hold for hold in holds if hold.epoch != self._bus.epoch or hold.node != self._bus.node]

        def start() -> None:
            if not self._bus.closed:  # A node that is aborted does not call `aclose`.
                self._tasks.spawn(self._settle(port, bucket, place, foreign), f"reservations of {place.key}")

        if foreign and place.key not in self._watched:
            self._watched[place.key] = self._bus.loop.call_later(GRACE_S, start)

    async def _settle(self, port: Port, bucket: Bucket, place: AccountLocation, holds: Sequence[Hold]) -> None:
        try:
            ended = await asyncio.gather(*(has_ended(port, hold) for hold in holds))
            orphans = {hold for hold, is_over in zip(holds, ended, strict=True) if is_over}
            if orphans:
                with suppress(AgentBusError):  # The next use of the account starts another attempt.
                    await retry(lambda: _charge(bucket, place, orphans), Conflict, LOOK_S, timeout_s=STORAGE_S)
        finally:
            del self._watched[place.key]


async def _charge(bucket: Bucket, place: AccountLocation, orphans: set[Hold]) -> None:
    if (entry := await bucket.get(place.key)) is None:
        return
    before = decode(entry.value, f"budget {place.name!r}")
    after = with_orphans_charged(before, orphans)
    if after != before:
        await bucket.update(place.key, encode(after), entry.revision, ttl_s=place.ttl_s)


async def has_ended(port: Port, hold: Hold) -> bool:
    """Return whether a process has no subscription. Check repeatedly, because it may be reconnecting."""
    for look in range(LOOKS):
        if look:
            await asyncio.sleep(LOOK_S)
        nobody = asyncio.Event()
        try:
            port.probe(hold.node, hold.epoch, nobody.set)
            async with asyncio.timeout(LOOK_S):
                await nobody.wait()
        except AgentBusError, TimeoutError:
            return False
    return True
