"""Chooses the waiting jobs that move, from the current quotes of their holders and of other workers. No I/O.

The buyer's award rule compares the quotes as it compares bids, so each quote includes the backlog ahead of the
job. The backlog decides only who gets the job. The new winner is paid its bid for the job alone.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from ._award_rules import Bid
from ._codec import JobQuote
from ._standing_offer import StandingOffer
from ._terms import name_of

UNKNOWN_JOB_S = 1.0
"""The duration that is assumed for a job while its worker has finished none. It only breaks ties."""


@dataclass(eq=False, slots=True)
class WaitingJob:
    """A job that waits in the mailbox of its winner, the `holder`. A job with several winners can wait at each of them.

    Attributes:
        call: The sequence number of the job's first call for proposals.
        declined: The workers that have refused the job, or to which the award rule has preferred the holder.
        sample: The maximum number of idle workers that a round asks about the job, or 0 for no limit.
        since_s: The time at which the buyer learned that the job waits.
        forgotten_by: The workers that have dropped their bids, and must receive the job again.
        urgent: Whether the holder is stuck, or cannot finish the job in time.
        rechecked: Whether `declined` was cleared, to find out whether a worker's costs have changed.
        target: The worker that gets the job when the holder has returned it, and that worker's bid.
    """

    call: int
    holder: str
    offer: StandingOffer
    declined: set[str]
    sample: int = 0
    since_s: float = 0.0
    forgotten_by: set[str] = field(default_factory=set[str])
    urgent: bool = False
    rechecked: bool = False
    target: tuple[str, Bid] | None = None


@dataclass(slots=True)
class _PlannedLoad:
    """The work that earlier moves of a plan add to a worker's quotes. It is negative for a holder."""

    jobs: int = 0
    backlog: float = 0.0
    wait_s: float = 0.0

    def add(self, quote: JobQuote, jobs: int) -> None:
        self.jobs += jobs
        self.backlog += jobs * quote.bid / max(1, quote.slots)
        self.wait_s += jobs * (quote.job_s or UNKNOWN_JOB_S) / max(1, quote.slots)


class MovePlan:
    """Assigns jobs one after the other, and remembers how each move changes the backlogs.

    Args:
        wanted: The number of jobs that each idle worker may get. An urgent job can also go to a busy worker.
        helpers: The workers that take jobs from the holders whenever they become idle.
        round_trip_s: The time that the quotes took. A job that starts sooner cannot be recalled.
    """

    def __init__(self, wanted: Mapping[str, int], helpers: Collection[str], round_trip_s: float, now: float) -> None:
        self._wanted = wanted
        self._helpers = set(helpers)
        self._round_trip_s = round_trip_s
        self._now = now
        self._planned: defaultdict[str, _PlannedLoad] = defaultdict(_PlannedLoad)

    def assign(self, job: WaitingJob, quotes: Mapping[str, JobQuote]) -> tuple[str, Bid] | None:
        """Return the worker to which a job moves, and its bid. Add the unsuitable workers to `job.declined`."""
        held = quotes[job.holder]
        if held.wait_s < self._round_trip_s and not job.urgent:
            return None
        rivals = {key: quote for key, quote in quotes.items() if key != job.holder and self._competes(job, key, quotes)}
        if not rivals:
            return None
        bids = {key: _bid(key, quote, self._backlog(key, quote)) for key, quote in rivals.items()}
        if not (job.urgent and held.late):
            backlog = self._shared_backlog(job, held, min(quote.bid for quote in rivals.values()))
            bids = {job.holder: _bid(job.holder, held, backlog), **bids}
        by_start = sorted(bids, key=lambda key: (not self._is_free(key, quotes[key]), self._wait_s(key, quotes[key])))
        best = job.offer.preferred({key: bids[key] for key in by_start})
        if best is None or best == job.holder:
            job.declined.update(key for key, quote in rivals.items() if self._is_free(key, quote))
            return None
        self._planned[best].add(quotes[best], 1)
        self._planned[job.holder].add(held, -1)
        self._helpers.add(best)
        return best, _bid(best, quotes[best], 0.0)

    def _competes(self, job: WaitingJob, worker: str, quotes: Mapping[str, JobQuote]) -> bool:
        quote, held, offer = quotes[worker], quotes[job.holder], job.offer
        urgent = job.urgent and held.late
        if quote.unknown and worker not in job.forgotten_by:
            job.forgotten_by.add(worker)
            return False
        if not quote.HasField("bid") or not offer.accepts(worker, _bid(worker, quote, 0.0), urgent=urgent):
            job.declined.add(worker)
            return False
        wait_s = self._wait_s(worker, quote)
        if quote.late or (quote.job_s and self._now + wait_s + quote.job_s > offer.ends_s):
            if self._is_free(worker, quote):
                job.declined.add(worker)
            return False
        if self._is_free(worker, quote):
            return True
        if urgent:
            return wait_s < self._wait_s(job.holder, held) and worker not in offer.former_holders
        return quote.free > 0 and self._planned[worker].jobs < self._wanted.get(worker, 0)

    def _is_free(self, worker: str, quote: JobQuote) -> bool:
        return quote.free > max(0, self._planned[worker].jobs)

    def _wait_s(self, worker: str, quote: JobQuote) -> float:
        return 0.0 if self._is_free(worker, quote) else quote.wait_s + self._planned[worker].wait_s

    def _backlog(self, worker: str, quote: JobQuote) -> float:
        if self._is_free(worker, quote) and not quote.needs_approval:
            return 0.0
        return max(0.0, quote.backlog + self._planned[worker].backlog)

    def _shared_backlog(self, job: WaitingJob, held: JobQuote, rival_bid: float) -> float:
        """Return the holder's part of its backlog. Workers that are cheaper than the rival will take the rest."""
        backlog = self._backlog(job.holder, held)
        cheaper = [bid.bid for key, bid, _ in job.offer.candidates if key in self._helpers and 0 < bid.bid < rival_bid]
        return max(min(backlog, held.bid), backlog / (1 + sum(held.bid / bid for bid in cheaper)))


def _bid(worker: str, quote: JobQuote, backlog: float) -> Bid:
    return Bid(name_of(worker), quote.bid + backlog, quote.weight)
