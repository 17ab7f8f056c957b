"""The jobs that a buyer's node has on offer. `Rebalancer` decides which of them move, and this module does its I/O.

While jobs wait, the node announces its demand to all bidders, and each bidder then reports when it becomes idle. The
announcement is repeated for workers that start later. A new worker cannot announce itself, because the broker
permissions of a bidder allow it only to publish to inboxes.

A sampled job can wait although many workers are idle, and an announcement would make all of them report. The node
therefore first asks further samples, and announces its demand only if the job keeps waiting, or if many jobs wait.
"""

from __future__ import annotations

from collections import Counter, deque
from contextlib import suppress
from math import inf
from typing import Protocol

from google.protobuf.message import DecodeError

from .._support._subjects import check_name
from ..errors import AgentBusError, SchemaMismatch, SubjectError
from ..messaging._bus import Bus
from ..messaging._encoding._inbound_message import Inbound
from ..messaging._ports._sending_port import Port
from ._codec import WORKER_REPORT, JobConfirmation, JobDemand, JobQuote, Rejection, WorkerReport
from ._move_planning import WaitingJob
from ._offer_window import OfferWindow
from ._rebalancing import AskForQuotes, Rebalancer
from ._sampling import BidderPool
from ._terms import key_of

DEMAND_S = 0.25
"""Seconds between two announcements."""
RESAMPLING_S = 0.5
"""Seconds for which a sampled job may wait without an announcement."""
MAX_RESAMPLED = 8
"""The number of sampled jobs that may wait without an announcement."""
MAX_REMEMBERED = 4096
"""The number of jobs whose dead workers or withdrawn bids are remembered."""


class QueuedJob(Protocol):
    """The methods of `Delegation` that handle the reports of workers, and carry out a move."""

    def job_waits(self, holder: str, *, late: bool = False) -> None: ...

    def job_started(self, holder: str) -> None: ...

    def job_pinned(self, holder: str) -> None: ...

    def reply_lost(self, winner: str) -> None: ...

    def keeps_job(self, winner: str) -> bool: ...

    def send_confirmation(self, node: str, winner: str, confirmation: JobConfirmation) -> None: ...

    def job_quoted(self, worker: str, node: str, quote: JobQuote) -> None: ...

    def ask_for_quotes(self, job: WaitingJob, workers: tuple[str, ...]) -> None: ...

    def draw_helpers(self) -> list[str]: ...

    def recall(self, holder: str) -> None: ...

    def call_early(self) -> bool: ...


class JobQueue:
    """The jobs of one type.

    Attributes:
        awarded: The jobs that have a winner, by the sequence number of their first call.
        working: The number of this node's jobs that each worker has.
        last_replies: For each of those workers, the number of the award that it has last answered, and the time.
        suspects: The number of each worker's jobs whose previous worker has died.
        deaths: `StandingOffer.deaths` and `absent` of recent failed jobs, for the retry of their handler.
        withdrawn_bids: The workers and calls of recent bids whose agents began to stop before any award.
        without_room: The jobs for which a winner had no room, oldest first. Each job adds and removes itself.
        worker_left_s: The last time at which a worker with waiting jobs stopped or died. These jobs set it.
    """

    def __init__(self, bus: Bus, type_name: str) -> None:
        self.window = OfferWindow()
        self.rebalancer = Rebalancer()
        self.pool = BidderPool()
        self.awarded: dict[int, QueuedJob] = {}
        self.working: dict[str, int] = {}
        self.last_replies: dict[str, tuple[int, float]] = {}
        self.suspects: Counter[str] = Counter()
        self.deaths: dict[tuple[str, int], tuple[int, frozenset[str]]] = {}
        self.withdrawn_bids: deque[tuple[str, int]] = deque(maxlen=MAX_REMEMBERED)
        self.without_room: dict[QueuedJob, None] = {}
        self.worker_left_s = -inf
        self._bus = bus
        self._subject = bus.subjects.closed(type_name)
        self._port: Port | None = None
        self._stepping = False
        self._ticking = False
        self._announced = False

    def add(self, job: WaitingJob, port: Port) -> None:
        """Record that a job waits at its winner."""
        self._port = port
        self.rebalancer.add(job)
        self.window.queued += 1
        if not self._has_demand():
            self._resample(job)
        self.step_soon()

    def _has_demand(self) -> bool:
        """Return whether all workers should report their free handlers."""
        jobs = self.rebalancer.jobs
        if self._announced or len(jobs) > MAX_RESAMPLED:
            return bool(jobs)
        now = self._bus.loop.time()
        return any(not job.sample or now - job.since_s >= RESAMPLING_S for job in jobs)

    def _resample(self, job: WaitingJob) -> None:
        helpers = self.awarded[job.call].draw_helpers()
        if not helpers:
            job.sample = 0
        for worker in helpers:
            self.rebalancer.presume_idle(worker)

    def remove(self, job: WaitingJob, *, moved: bool = False) -> None:
        """Record that a waiting job has started, moved or ended."""
        self.rebalancer.remove(job, moved=moved)
        self.window.queued -= 1
        self.step_soon()

    def award_sent(self, worker: str, *, suspect: bool) -> None:
        self.working[worker] = self.working.get(worker, 0) + 1
        if suspect:
            self.suspects[worker] += 1

    def award_ended(self, worker: str, *, suspect: bool) -> None:
        if suspect:
            self.suspects -= Counter([worker])
        self.working[worker] -= 1
        if not self.working[worker]:
            del self.working[worker]
            self.last_replies.pop(worker, None)

    def offer_room(self) -> None:
        """Give the place of a job that has ended to the oldest job that has found none."""
        for job in tuple(self.without_room):
            if job.call_early():
                return

    def remember_deaths(self, job: tuple[str, int], deaths: int, absent: frozenset[str]) -> None:
        self.deaths[job] = deaths, absent
        if len(self.deaths) > MAX_REMEMBERED:
            del self.deaths[next(iter(self.deaths))]

    def receive(self, worker: str, report: WorkerReport) -> None:
        """Handle a worker's report."""
        self.rebalancer.responded(worker)
        self.withdrawn_bids.extend((worker, call) for call in report.waiting if call not in self.awarded)
        if report.unconfirmed:
            self._confirm(worker, report)
        for calls, late in ((report.waiting, False), (report.late, True)):
            for job in filter(None, map(self.awarded.get, calls)):
                job.job_waits(worker, late=late)
        for job in filter(None, map(self.awarded.get, report.pinned)):
            job.job_pinned(worker)
        for job in filter(None, map(self.awarded.get, report.started)):
            job.job_started(worker)
        for job in filter(None, map(self.awarded.get, report.ended)):
            job.reply_lost(worker)
        for quote in report.quotes:
            if (job := self.awarded.get(quote.call)) is not None:
                job.job_quoted(worker, report.node, quote)
        if report.free:
            self.pool.add(worker, report.node)
            self.rebalancer.idle(worker, report.free, report.jobs_per_s)
        self.step_soon()

    def _confirm(self, worker: str, report: WorkerReport) -> None:
        """Answer which jobs a worker may start. If all of them have ended, its next heartbeat gets cancellations."""
        answer = JobConfirmation(asked_s=report.asked_s)
        sender = None
        for call in report.unconfirmed:
            job = self.awarded.get(call)
            sender = sender or job
            (answer.confirmed if job is not None and job.keeps_job(worker) else answer.revoked).append(call)
        if sender is not None:
            sender.send_confirmation(report.node, worker, answer)

    def step_soon(self) -> None:
        """Advance the rebalancer after all messages of this loop iteration have been handled."""
        if not self._stepping:
            self._stepping = True
            self._bus.loop.call_soon(self._step)

    def _step(self) -> None:
        self._stepping = False
        rebalancer, bus = self.rebalancer, self._bus
        if bus.closed:
            return
        for effect in rebalancer.step(self.working, bus.loop.time()):
            bus.hold()
            job = self.awarded[effect.job.call]
            if isinstance(effect, AskForQuotes):
                job.ask_for_quotes(*effect)
            else:
                job.recall(effect.job.holder)
        if rebalancer.starving:
            self.window.admit(starving=True)
        self.window.probe_for(rebalancer.specialists())
        if self._has_demand() != self._announced:
            self._announce()
        if rebalancer.jobs and not self._ticking:
            self._ticking = True
            bus.deadlines.add_in(self, DEMAND_S)

    def expire(self) -> None:
        """Repeat the announcement, and end the rounds that have taken too long."""
        self._ticking = False
        if self._has_demand():
            self._announce()
        else:
            for job in self.rebalancer.jobs:
                self._resample(job)
        if self.rebalancer.jobs:
            self.step_soon()

    def _announce(self) -> None:
        assert self._port is not None
        self._announced = bool(self.rebalancer.jobs)
        round_trip_s = self.rebalancer.round_trip_s or self.window.round_trip_s
        demand = JobDemand(waiting=self._announced, round_trip_s=round_trip_s if round_trip_s < inf else 0.0)
        with suppress(AgentBusError):  # The next announcement replaces this one.
            self._port.notify(self._subject, Rejection(demand=demand), lambda: None)


class JobQueues(dict[str, JobQueue]):
    """The queues of one node, by job type: ``bus.shared(JobQueues)``."""

    def __init__(self, bus: Bus) -> None:
        super().__init__()
        self._bus = bus
        bus.hear(WORKER_REPORT, self._receive)

    def __missing__(self, type_name: str) -> JobQueue:
        queue = self[type_name] = JobQueue(self._bus, type_name)
        return queue

    def _receive(self, inbound: Inbound) -> None:
        frame = inbound.frame
        try:
            worker = key_of(check_name(frame.source, "agent"), frame.epoch)
            reports = [WorkerReport.FromString(payload) for payload in frame.payloads]
        except (DecodeError, UnicodeDecodeError, SubjectError) as error:
            raise SchemaMismatch(f"not a {frame.type}: {error}") from None
        for report in reports:
            if (queue := self.get(report.type)) is not None:
                queue.receive(worker, report)
