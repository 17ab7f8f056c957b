"""Continues the periods of a singleton's `@every` methods when its lease gets a new holder.

If each holder restarted the periods, a singleton that is deployed more often than its period would never tick. The key
``NAME.timers`` beside the lease therefore holds the Unix time at which each current period began, as a JSON object. A
tick is recorded before it runs, so that a tick that crashes the process does not crash each standby at once.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from contextlib import suppress

from ...agents._behavior_specs import EverySpec
from ...agents._handler_context import Context, bus_of
from ...errors import AgentBusError, error_text
from .._key_value_bucket import Bucket
from .._store_access import get_confirmed

SHORT_S = 1.0
"""A period of at most this many seconds fits into any term, and is not stored. It is also the timeout of a write."""


class SingletonSchedule:
    """The stored periods of the given timers, during one term."""

    def __init__(self, ctx: Context, bucket: Bucket, timers: Sequence[EverySpec]) -> None:
        self._ctx = ctx
        self._bucket = bucket
        self._key = f"{ctx.me}.timers"
        self._began_s = {
            each.name: self._now_s() for each in timers if each.period_s > SHORT_S and not each.immediately
        }
        self._failing = False

    def _now_s(self) -> float:
        return bus_of(self._ctx).clock_us() / 1e6

    async def load(self) -> None:
        """Read the stored periods, and store those of new timers. Raises `StorageFailed`, `NotConnected`."""
        if not self._began_s:
            return
        stored: dict[str, float] = {}
        if entry := await get_confirmed(self._bucket, self._key):
            with suppress(ValueError, TypeError, AttributeError):
                stored = {name: float(time_s) for name, time_s in json.loads(entry.value).items()}
        # A time in the future comes from a wrong clock.
        self._began_s = {name: min(now_s, stored.get(name, now_s)) for name, now_s in self._began_s.items()}
        if not self._began_s.items() <= stored.items():
            await self._store()

    def elapsed_s(self, timer: str) -> float:
        """Return for how long a timer's current period has lasted."""
        return max(0.0, self._now_s() - self._began_s[timer]) if timer in self._began_s else 0.0

    async def record_tick(self, timer: str) -> None:
        """Begin a timer's next period."""
        if timer in self._began_s:
            self._began_s[timer] = self._now_s()
            await self._store()

    async def _store(self) -> None:
        try:
            async with asyncio.timeout(SHORT_S):
                await self._bucket.put(self._key, json.dumps(self._began_s).encode())
        except (AgentBusError, TimeoutError) as error:
            if not self._failing:
                self._ctx.log.warning(
                    "the time of a tick was not stored, so the next holder may tick early or late",
                    error=error_text(error),
                )
            self._failing = True
        else:
            self._failing = False
