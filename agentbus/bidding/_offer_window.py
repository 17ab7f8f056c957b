"""Flow control for a large batch, whose jobs wait at the buyer until the earlier jobs have started.

Every bidder stores a job that is on offer, and both sides monitor it. A job that is held back costs nothing, so the
window bounds the memory of the bidders, the buyer's send buffer, and the CPU time for each job.

A full window must not hide work from an idle worker that refuses the jobs on offer. While there is such a specialist,
each held-back job is probed once for it. The job goes ahead if the specialist bids, and otherwise keeps its place.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from math import inf

from .._support._line import Line, Rank

MIN_JOBS = 128
MAX_JOBS = 1024
"""The window's size. It grows with the latency, and while a worker can take none of the jobs on offer."""
JOBS_PER_S = 5000
"""The rate that the window allows on a connection with high latency."""
MAX_BYTES = 16 << 20
"""The total size of the jobs on offer. Two jobs are allowed whatever their size."""
MAX_PROBES = 64
"""The number of jobs that are probed at a time."""
PROBE_FACTOR = 2
"""Probes, and the jobs that they admit, may fill the window to this multiple of its limits."""


@dataclass(eq=False, slots=True)
class _HeldBackJob:
    """The window sets `wakeup` when it has admitted the job, or wants it to be probed."""

    number: int
    size: int
    admitted: bool = False
    wakeup: asyncio.Event = field(default_factory=asyncio.Event)


class OfferWindow:
    """Counts the jobs of one type that are on offer and have not started.

    Attributes:
        round_trip_s: The shortest time from a call to its first answer, since the window was last empty.
        queued: The number of jobs that wait at their winners.
        overloaded_until_s: Until this time, a tenant's newest jobs go first, because its oldest are about to expire.
    """

    def __init__(self) -> None:
        self.round_trip_s = inf
        self.queued = 0
        self.overloaded_until_s = -inf
        self._jobs = 0
        self._bytes = 0
        self._held_back: OrderedDict[int, _HeldBackJob] = OrderedDict()  # by number
        self._line: Line[_HeldBackJob] = Line()  # the same jobs, in the order of their admission
        self._next_number = 0
        self._cursors: dict[str, int] = {}  # the number of the first job that each specialist has not seen
        self._probing: dict[_HeldBackJob, frozenset[str]] = {}  # the workers that each probe asks
        self._specialists: frozenset[str] = frozenset()

    def enter(self, size: int) -> bool:
        """Count a job if it may be offered now, and return whether it may."""
        if self._held_back or not self._fits(size, MIN_JOBS):
            return False
        self._jobs += 1
        self._bytes += size
        return True

    async def wait(
        self, size: int, probe: Callable[[frozenset[str]], Awaitable[bool]], rank: Rank, deadline_s: float
    ) -> None:
        """Wait until a job may be offered, and count it. `probe` returns whether one of some workers bids for it."""
        job = _HeldBackJob(self._next_number, size)
        self._next_number += 1
        self._held_back[job.number] = job
        self._line.add(job, rank, deadline_s)
        self.admit()
        try:
            await job.wakeup.wait()
            while not job.admitted:
                job.wakeup.clear()
                if await probe(self._probing[job]) and not job.admitted:
                    self._specialists = frozenset()  # They have work until they report otherwise.
                    self._admit(job)
                del self._probing[job]
                self.probe_for(self._specialists)
                await job.wakeup.wait()
        except BaseException:
            self._held_back.pop(job.number, None)
            self._line.remove(job)
            if job.admitted:
                self.leave(size)
            raise
        finally:
            self._probing.pop(job, None)

    def probe_for(self, specialists: frozenset[str]) -> None:
        """Show further held-back jobs to the idle workers that refuse the jobs on offer."""
        self._specialists = specialists
        if not specialists or not self._held_back:
            return
        oldest = next(iter(self._held_back))
        ahead = {worker: cursor for worker, cursor in self._cursors.items() if cursor > oldest}
        self._cursors = dict.fromkeys(specialists, oldest) | ahead
        for number in range(min(self._cursors[worker] for worker in specialists), self._next_number):
            job = self._held_back.get(number)
            if job in self._probing or not self._may_probe():
                return
            workers = frozenset(worker for worker in specialists if self._cursors[worker] == number)
            self._cursors.update(dict.fromkeys(workers, number + 1))
            if job is not None:
                self._probing[job] = workers
                job.wakeup.set()

    def _may_probe(self) -> bool:
        if len(self._probing) >= MAX_PROBES or self._jobs >= PROBE_FACTOR * MAX_JOBS:
            return False
        return self._bytes + sum(job.size for job in self._probing) < PROBE_FACTOR * MAX_BYTES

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
            if not self._fits(self._line.first(newest=newest_first).size, limit):
                return
            self._admit(self._line.take(newest=newest_first))

    def _admit(self, job: _HeldBackJob) -> None:
        del self._held_back[job.number]
        self._line.remove(job)
        self._jobs += 1
        self._bytes += job.size
        job.admitted = True
        job.wakeup.set()

    def _fits(self, size: int, limit: int) -> bool:
        return self._jobs < limit and (self._jobs < 2 or self._bytes + size <= MAX_BYTES)
