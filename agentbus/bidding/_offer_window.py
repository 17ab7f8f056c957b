"""Flow control for a large batch, whose jobs wait at the buyer until the earlier jobs have started.

Every bidder stores a job that is on offer, and both sides monitor it. A job that is held back costs nothing, so the
window bounds the memory of the bidders, the buyer's send buffer, and the CPU time for each job.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from math import inf

MIN_JOBS = 128
MAX_JOBS = 1024
"""The window's size. It grows on a distant line, and while a worker can take none of the jobs on offer."""
JOBS_PER_S = 5000
"""The rate that the window allows on a distant line."""
MAX_BYTES = 16 << 20
"""The total size of the jobs on offer. Two jobs are allowed whatever their size."""


class OfferWindow:
    """Counts the jobs of one type that are on offer and have not started.

    Attributes:
        round_trip_s: The shortest time from a call to its first answer, since the window was last empty.
        queued: The number of jobs that wait at their winners.
        overloaded_until_s: Until this time, the newest jobs are offered first, because the oldest are about to expire.
    """

    def __init__(self) -> None:
        self.round_trip_s = inf
        self.queued = 0
        self.overloaded_until_s = -inf
        self._jobs = 0
        self._bytes = 0
        self._held_back: OrderedDict[asyncio.Future[None], int] = OrderedDict()

    def enter(self, size: int) -> bool:
        """Count a job if it may be offered now, and return whether it may."""
        if self._held_back or not self._fits(size, MIN_JOBS):
            return False
        self._jobs += 1
        self._bytes += size
        return True

    async def wait(self, size: int) -> None:
        """Wait until a job may be offered, and count it."""
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._held_back[turn] = size
        self.admit()
        try:
            await turn
        except asyncio.CancelledError:
            self._held_back.pop(turn, None)
            if not turn.cancelled():
                self.leave(size)
            raise

    def leave(self, size: int) -> None:
        """Stop counting a job."""
        self._jobs -= 1
        self._bytes -= size
        if self._held_back:
            self.admit()
        elif not self._jobs:
            self.round_trip_s = inf

    def admit(self, *, starving: bool = False) -> None:
        """Let as many jobs continue as fit. `starving` is whether an idle worker needs other jobs."""
        newest_first = asyncio.get_running_loop().time() < self.overloaded_until_s
        limit = MIN_JOBS
        if starving:
            limit = min(MAX_JOBS, self.queued + MIN_JOBS)
        elif self.queued < MIN_JOBS and self.round_trip_s < inf:
            limit = min(MAX_JOBS, max(MIN_JOBS, int(JOBS_PER_S * self.round_trip_s)))
        while self._held_back:
            turn = next(reversed(self._held_back) if newest_first else iter(self._held_back))
            if not self._fits(self._held_back[turn], limit):
                return
            size = self._held_back.pop(turn)
            if not turn.cancelled():
                self._jobs += 1
                self._bytes += size
                turn.set_result(None)

    def _fits(self, size: int, limit: int) -> bool:
        return self._jobs < limit and (self._jobs < 2 or self._bytes + size <= MAX_BYTES)
