"""The jobs that wait or run in one behavior, and estimates of when they will finish. No I/O.

A cost need not be a duration, so the behavior learns its pace, in seconds per unit of cost, from its recent jobs.
An estimate can move or postpone a job, but never causes a job to fail.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from math import inf

from ...bidding._decision_history import JobKey
from ...bidding._move_planning import UNKNOWN_JOB_S
from ...messaging._encoding._inbound_message import Inbound
from ._open_bids import OpenBid

SHORT_S = 0.0015
"""The approximate time needed to move a job. Sharing cannot speed up jobs that end at shorter intervals."""
SAMPLES = 16
"""The number of jobs from which the pace is estimated."""
STUCK_FACTOR = 3.0
STUCK_S = 1.0
"""A handler is stuck after `STUCK_FACTOR` times the duration at the slowest recent pace, but not before this time."""
STUCK_WAIT = 0.05
"""A waiting job is late once the stuck handlers have run for this fraction of the job's time."""
BLIND_WAIT = 1 / 3
"""If a waiting job's start cannot be estimated, the job counts as late after this fraction of its time limit."""
BACKLOG_MARGIN = 2.0
"""A job has time to spare if it would meet its deadline even if all jobs took this many times as long as usual."""
LOOKAHEAD = 8
"""The number of the newest jobs that may overtake a job that has too little time."""


@dataclass(eq=False, slots=True)
class HeldJob:
    """A job that this agent has won, and that its buyer can recall until it starts or is pinned.

    Attributes:
        order: The job as a message for the mailbox.
        until_s: The event loop time by which the result must be sent to reach the buyer in time.
        referable: Whether the buyer holds other bids, and accepts a referral.
        reported: Whether the buyer expects a report when the job starts.
        stale: Whether the agent has won other jobs since its bid, and has not calculated the cost again.
        pinned: Whether the job must stay here, because the agent has asked for its approval.
        confirmed_until_s: The time until which the job may start without a new confirmation from its buyer.
        renew_s: The time from which the worker asks for that confirmation.
    """

    key: JobKey
    order: Inbound
    bid: OpenBid
    until_s: float
    referable: bool
    reported: bool
    stale: bool
    price: float = 0.0
    pinned: bool = False
    began_s: float = 0.0
    confirmed_until_s: float = -inf
    renew_s: float = -inf


class Workload:
    """The jobs of a behavior with `slots` handlers.

    Args:
        places: See `Mailbox.places`.

    Attributes:
        waiting: The jobs in the order in which they have entered the mailbox.
        is_quick: Whether one of the last two jobs was short. A pause of the process can make a single job look long.
        job_s: The moving average of the jobs' durations, or 0.
    """

    def __init__(self, slots: int, places: Callable[[], Mapping[Inbound | None, int] | None]) -> None:
        self.slots = slots
        self._places = places
        self.waiting: dict[JobKey, HeldJob] = {}
        self.running: dict[JobKey, HeldJob] = {}
        self.is_quick = False
        self.job_s = 0.0
        self._last_was_short = False
        self._waiting_cost = 0.0
        self._waiting_units = 0.0
        self._paces: deque[float] = deque(maxlen=SAMPLES)

    def add(self, job: HeldJob) -> None:
        self.waiting[job.key] = job
        self._waiting_cost += job.bid.own_cost
        self._waiting_units += job.bid.own_cost or 1.0

    def remove(self, job: HeldJob) -> None:
        """Remove a waiting job."""
        del self.waiting[job.key]
        if self.waiting:
            self._waiting_cost = max(0.0, self._waiting_cost - job.bid.own_cost)
            self._waiting_units -= job.bid.own_cost or 1.0
        else:  # Rounding errors must not accumulate.
            self._waiting_cost = 0.0
            self._waiting_units = 0.0

    def start(self, job: HeldJob, now: float) -> None:
        self.remove(job)
        job.began_s = now
        self.running[job.key] = job

    def finish(self, job: HeldJob, now: float, *, succeeded: bool) -> None:
        """Remove a running job. An interrupted job shows only that the pace is at least as slow as it was."""
        del self.running[job.key]
        took_s = now - job.began_s
        is_short = took_s <= SHORT_S
        self.is_quick = is_short or self._last_was_short
        self._last_was_short = is_short
        pace = took_s / (job.bid.own_cost or 1.0)
        if (succeeded and now < job.until_s) or (self._paces and pace > self._pace()):
            self._paces.append(pace)
            self.job_s = 0.8 * self.job_s + 0.2 * took_s if self.job_s else took_s

    # -- estimates -------------------------------------------------------------------------------------------------

    def _pace(self) -> float:
        return sorted(self._paces)[len(self._paces) // 2] if self._paces else 0.0

    def duration_s(self, cost: float) -> float:
        """Return the usual duration of a job, or 0 if it is unknown."""
        return self._pace() * (cost or 1.0)

    def backlog(self, before: HeldJob | None = None, *, with_waiting: bool = True) -> float:
        """Return the cost of the jobs in front of a waiting job or a new job, divided by the number of handlers."""
        cost = sum([job.bid.own_cost for job in self.running.values()])
        if with_waiting:
            cost += self._waiting_cost if before is None else sum(self._costs_before(before))
        return cost / self.slots

    def _in_order(self) -> Iterable[HeldJob]:
        """Return the waiting jobs in the order in which they would start."""
        if (places := self._places()) is None:
            return self.waiting.values()
        return sorted(self.waiting.values(), key=lambda job: places.get(job.order, -1))

    def _costs_before(self, job: HeldJob) -> Iterator[float]:
        for other in self._in_order():
            if other is job:
                return
            yield other.bid.own_cost

    def wait_s(self, now: float, before: HeldJob | None = None) -> float:
        """Return the time until a waiting job or a new job starts, while all handlers are busy."""
        if self.is_stuck(now):
            return inf
        costs = None if before is None else list(self._costs_before(before))
        if not self._paces or not self.running:
            ahead = len(self.waiting if costs is None else costs)
            return (ahead + 1) * max(UNKNOWN_JOB_S, self._shortest_run_s(now)) / self.slots
        units = self._waiting_units if costs is None else sum([cost or 1.0 for cost in costs])
        return self._next_start_s(now) + units * self._pace() / self.slots

    def _shortest_run_s(self, now: float) -> float:
        return now - next(reversed(self.running.values())).began_s if self.running else 0.0

    def _next_start_s(self, now: float) -> float:
        """A job that has exceeded its usual duration is assumed to need as long again as it is overdue."""
        pace = self._pace()
        left_s = (abs(job.began_s + pace * (job.bid.own_cost or 1.0) - now) for job in self.running.values())
        return max(SHORT_S, min(left_s, default=0.0))

    def is_stuck(self, now: float) -> bool:
        """Return whether all handlers have run for much longer than their jobs should take."""
        if len(self.running) < self.slots or not self._paces or self._shortest_run_s(now) < STUCK_S:
            return False
        limit = STUCK_FACTOR * max(self._paces)
        return all(now - job.began_s > limit * (job.bid.own_cost or 1.0) for job in self.running.values())

    def overrun_cost(self, now: float) -> float:
        """Return the backlog that stuck handlers add. They are assumed to need as long again as they have run."""
        return self._shortest_run_s(now) / (self._pace() or SHORT_S) if self.is_stuck(now) else 0.0

    def late_jobs(self, now: float) -> Iterator[HeldJob]:
        """Yield the waiting jobs that are unlikely to finish in time here, even if the earlier late jobs leave."""
        stuck_s = self._shortest_run_s(now) if self.is_stuck(now) else 0.0
        pace, is_blind = self._pace(), not (self._paces and self.running)
        if self.running and not self._paces:  # The first jobs take at least as long as they have run.
            pace = min((now - job.began_s) / (job.bid.own_cost or 1.0) for job in self.running.values())
        start_s = now if is_blind else now + self._next_start_s(now)
        for job in self._in_order():
            duration_s, since_s = pace * (job.bid.own_cost or 1.0), job.order.received_s
            has_waited_long = is_blind and now - since_s > BLIND_WAIT * (job.until_s - since_s)
            is_blocked = stuck_s > STUCK_WAIT * (job.until_s - since_s)
            if has_waited_long or is_blocked or start_s + 1.25 * duration_s > job.until_s:
                yield job
            else:
                start_s += duration_s / self.slots

    def should_yield(self, job: HeldJob, now: float) -> bool:
        """Return whether a job may miss its deadline, and would endanger a waiting job that has a better chance."""
        if len(self.waiting) < 2 or not self._paces or not (risk := self._risk(job, now)):
            return False
        newest = islice(reversed(self.waiting.values()), LOOKAHEAD)
        # A job of the same batch would only take this job's last chance, unless that chance is already small.
        rivals = (other for other in newest if 2 * risk > len(self._paces) or other.until_s > job.until_s + self.job_s)
        if not any(self._risk(other, now) < risk for other in rivals):
            return False
        rank = job.order.rank(0, "")
        peers = (other for other in self._endangered(now) if other.order.rank(0, "").priority >= rank.priority)
        return any(self._risk(other, now) < risk for other in peers)

    def _endangered(self, now: float) -> Iterator[HeldJob]:
        """Yield those of the oldest and the newest jobs that cannot safely wait for the whole backlog."""
        jobs = self.waiting.values()
        pace = BACKLOG_MARGIN * sum(self._paces) / len(self._paces)
        for job in (*islice(jobs, LOOKAHEAD), *islice(reversed(jobs), LOOKAHEAD)):
            if now + pace * (self._waiting_units / self.slots + (job.bid.own_cost or 1.0)) > job.until_s:
                yield job

    def _risk(self, job: HeldJob, now: float) -> int:
        """Return the number of recent paces at which a job would miss its deadline, if it started now."""
        affordable = (job.until_s - now) / (job.bid.own_cost or 1.0) / 1.05  # The result needs time to arrive.
        return 0 if max(self._paces) < affordable else sum(pace >= affordable for pace in self._paces)
