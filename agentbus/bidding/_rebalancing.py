"""Work stealing for the waiting jobs of one type on one buyer's node, as a state machine without I/O.

When a worker becomes idle, or a holder reports that a job is late, the buyer starts a round:

1. It asks the holders and the other workers for quotes on the oldest suitable jobs.
2. `MovePlan` chooses the moves, and the buyer recalls these jobs.
3. A holder returns each job that has not started, and the buyer awards it to the chosen worker.

Invariants: a job and an idle worker are each in at most one round. A worker that has declined a job is asked again only
if the job becomes urgent, or for one job in `RECHECK_S`. The number of messages for a job therefore does not depend on
the length of the queue.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from ._codec import JobQuote
from ._move_planning import MovePlan, WaitingJob

QUOTE_S = 0.5
"""Seconds for which a round waits for further quotes after the holders have answered."""
HOLDER_S = 3.0
"""Seconds for which a round waits for a holder."""
RECHECK_S = 1.0
"""The interval at which one declined job is offered again, because a cost method may depend on its agent's state."""
PREFETCH_TRIPS = 30
"""An idle worker gets jobs for this many round trips. A round takes three, so the worker loses a tenth of its time."""
MAX_BATCH = 256
"""The maximum number of jobs that a round offers for one worker."""


class AskForQuotes(NamedTuple):
    """Ask these workers for their quotes on a job."""

    job: WaitingJob
    workers: tuple[str, ...]


class RecallJob(NamedTuple):
    """Ask a job's holder to return it."""

    job: WaitingJob


@dataclass(slots=True)
class _IdleWorker:
    """`jobs_per_s` is 0 if it is unknown. `batch` doubles while the worker gets none of the offered jobs."""

    free: int
    jobs_per_s: float = 0.0
    batch: int = 1


@dataclass(eq=False, slots=True)
class _QuoteRound:
    began_s: float
    due_s: float
    workers: dict[str, _IdleWorker]
    wanted: dict[str, int]
    quotes: dict[WaitingJob, dict[str, JobQuote]] = field(default_factory=dict[WaitingJob, dict[str, JobQuote]])
    awaited: dict[WaitingJob, set[str]] = field(default_factory=dict[WaitingJob, set[str]])
    round_trip_s: float = 0.0
    recalling: bool = False


class Rebalancer:
    """Record events with the other methods, and then call `step`.

    Attributes:
        jobs: The waiting jobs, oldest first, each with its current round.
        round_trip_s: The time in which the holders of the last round have answered.
        starving: Whether the last step has left a worker idle, because no waiting job suits it.
    """

    def __init__(self) -> None:
        self.jobs: dict[WaitingJob, _QuoteRound | None] = {}
        self.round_trip_s = 0.0
        self.starving = False
        self._held: Counter[str] = Counter()
        self._idle: dict[str, _IdleWorker] = {}
        self._urgent: dict[WaitingJob, None] = {}
        self._rounds: list[_QuoteRound] = []
        self._engaged: set[str] = set()
        self._silent: set[str] = set()
        self._recheck_s = 0.0
        self._rechecks = 0

    # -- events ----------------------------------------------------------------------------------------------------

    def add(self, job: WaitingJob) -> None:
        """Record that a job waits."""
        self.jobs[job] = None
        self._held[job.holder] += 1
        self._idle.pop(job.holder, None)

    def remove(self, job: WaitingJob, *, moved: bool = False) -> None:
        """Record that a job has started, moved or ended."""
        current = self.jobs.pop(job)
        self._urgent.pop(job, None)
        self._held[job.holder] -= 1
        if not self._held[job.holder]:
            del self._held[job.holder]
            self._silent.discard(job.holder)
        if current is not None:
            del current.quotes[job]
            current.awaited.pop(job, None)
            if moved and job.target is not None and (worker := current.workers.get(job.target[0])):
                worker.free = worker.free - 1
                worker.batch = 0

    def late(self, job: WaitingJob) -> None:
        """Record that a job's holder is stuck, or cannot finish the job in time."""
        job.urgent = True
        job.declined = job.offer.refusers()
        self._urgent[job] = None

    def idle(self, worker: str, free: int, jobs_per_s: float) -> None:
        """Record that a worker has reported free handlers."""
        self._idle[worker] = _IdleWorker(min(free, MAX_BATCH), jobs_per_s if 0 < jobs_per_s < 1e9 else 0.0)

    def presume_idle(self, worker: str) -> None:
        """Let a worker take part in the next round, although it has not reported a free handler."""
        if worker not in self._idle and worker not in self._engaged:
            self._idle[worker] = _IdleWorker(1)

    def responded(self, worker: str) -> None:
        """Record any message from a worker."""
        self._silent.discard(worker)

    def quote(self, job: WaitingJob, worker: str, quote: JobQuote, now: float) -> None:
        """Record a quote. It is ignored unless a round waits for it."""
        current = self.jobs.get(job)
        if current is None or worker not in current.awaited.get(job, ()):
            return
        current.quotes[job][worker] = quote
        current.awaited[job].remove(worker)
        if not current.awaited[job]:
            del current.awaited[job]
        if worker == job.holder:
            current.round_trip_s = now - current.began_s
            self.round_trip_s = current.round_trip_s
            current.due_s = now + QUOTE_S
        elif worker in current.workers:
            current.workers[worker].free = min(quote.free, MAX_BATCH)

    # -- rounds ----------------------------------------------------------------------------------------------------

    def step(self, working: Collection[str], now: float) -> list[AskForQuotes | RecallJob]:
        """Advance the rounds, and start new ones. `working` holds the workers that have jobs of this node."""
        effects: list[AskForQuotes | RecallJob] = []
        for current in tuple(self._rounds):
            if not current.recalling and (not current.awaited or now >= current.due_s):
                effects += self._decide(current, working, now)
            if current.recalling and (not current.quotes or now >= current.due_s):
                self._finish(current)
        self.starving = False
        if not self.jobs:
            self._idle.clear()
            return effects
        if now >= self._recheck_s:
            self._recheck(now)
        return [*effects, *self._offer_urgent(working, now), *self._offer_to_idle(now)]

    def specialists(self) -> frozenset[str]:
        """Return the workers that the last step has left idle, and that have refused the oldest or the newest job."""
        if not self.starving:
            return frozenset()
        jobs = (next(iter(self.jobs)), next(reversed(self.jobs)))
        return frozenset(worker for job in jobs for worker in job.offer.refusers() if worker in self._idle)

    def _is_available(self, job: WaitingJob) -> bool:
        return self.jobs[job] is None and job.holder not in self._silent

    def _offer_urgent(self, working: Collection[str], now: float) -> list[AskForQuotes]:
        jobs = [job for job in self._urgent if self._is_available(job)]
        if not jobs:
            return []
        current = self._begin({}, {}, now)
        asks: list[AskForQuotes] = []
        for job in jobs:
            del self._urgent[job]
            bidders = (bidder for bidder, _, _ in job.offer.candidates)
            asks += self._ask(current, job, dict.fromkeys((*bidders, *self._idle, *working)))
        return asks

    def _offer_to_idle(self, now: float) -> list[AskForQuotes]:
        jobs: dict[WaitingJob, None] = {}
        wanted: dict[str, int] = {}
        for key, worker in self._idle.items():
            if key in self._engaged:
                continue
            prefetch = min(int(worker.jobs_per_s * self.round_trip_s * PREFETCH_TRIPS), len(self.jobs) // 4)
            suitable = (
                job
                for job in self.jobs
                if key not in job.declined and job not in jobs and self._is_available(job) and job.offer.may_take(key)
            )
            # The holder is preferred for about half of the jobs that would also wait at this worker.
            found = list(islice(suitable, min(MAX_BATCH, max(worker.batch, worker.free + 2 * prefetch))))
            if found or any(_suits(job, key) for job in jobs):
                jobs.update(dict.fromkeys(found))
                wanted[key] = worker.free + prefetch
            else:
                self.starving = True
        if not jobs:
            return []
        current = self._begin({key: self._idle.pop(key) for key in wanted}, wanted, now)
        return [ask for job in jobs for ask in self._ask(current, job, wanted)]

    def _begin(self, workers: dict[str, _IdleWorker], wanted: dict[str, int], now: float) -> _QuoteRound:
        self._rounds.append(_QuoteRound(now, now + HOLDER_S, workers, wanted))
        self._engaged.update(workers)
        return self._rounds[-1]

    def _ask(self, current: _QuoteRound, job: WaitingJob, workers: Iterable[str]) -> list[AskForQuotes]:
        rivals = [worker for worker in workers if _suits(job, worker)]
        if not rivals:
            return []
        if 0 < job.sample < len(rivals) and not job.urgent:  # Each job of the round gets the next few workers.
            first = len(current.quotes) * job.sample
            rivals = [rivals[(first + place) % len(rivals)] for place in range(job.sample)]
        self.jobs[job] = current
        current.quotes[job] = {}
        current.awaited[job] = {job.holder, *rivals}
        return [AskForQuotes(job, (job.holder, *rivals))]

    def _decide(self, current: _QuoteRound, working: Collection[str], now: float) -> list[RecallJob]:
        for job, missing in current.awaited.items():
            if job.holder in missing:
                self._silent.add(job.holder)
            for worker in missing & current.workers.keys():
                current.workers[worker].free = 0
        current.awaited.clear()
        current.recalling = True
        current.due_s = now + HOLDER_S
        plan = MovePlan(current.wanted, [key for key in working if key not in self._held], current.round_trip_s, now)
        for job, quotes in tuple(current.quotes.items()):
            job.target = plan.assign(job, quotes) if job.holder in quotes else None
            if job.target is None:
                self.jobs[job] = None
                del current.quotes[job]
            elif job.rechecked and not job.urgent:
                for other in self.jobs:
                    other.declined.discard(job.target[0])
            job.rechecked = False
        return [RecallJob(job) for job in current.quotes]

    def _finish(self, current: _QuoteRound) -> None:
        self._rounds.remove(current)
        self._engaged.difference_update(current.workers)
        for job in current.quotes:
            self.jobs[job] = None
        for key, worker in current.workers.items():
            if worker.free > 0:
                worker.batch = min(MAX_BATCH, max(1, 2 * worker.batch))
                self._idle[key] = worker

    def _recheck(self, now: float) -> None:
        self._recheck_s = now + RECHECK_S
        self._rechecks = self._rechecks + 1
        if self._rechecks % (2 * HOLDER_S // RECHECK_S) == 0:  # The holder's quote may only have been lost.
            self._silent.clear()
        job = next(islice(self.jobs, self._rechecks % len(self.jobs), None))
        if not job.declined.isdisjoint(self._idle):
            job.declined.difference_update(self._idle)
            job.rechecked = True


def _suits(job: WaitingJob, worker: str) -> bool:
    return worker not in job.declined and job.offer.may_take(worker)
