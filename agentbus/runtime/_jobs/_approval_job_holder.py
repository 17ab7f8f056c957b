"""The winner's side of a job that needs a person's approval.

An approval is valid only on the node that has asked for it. A job that moved afterwards would lose its approval, and
the person would be asked again. A job is therefore *pinned* to its winner as soon as the winner asks.

One agent often wins a whole burst, so the jobs must be distributed before anybody is asked. A busy winner delays the
question by `OFFER_S`, during which the buyer can move the job. The job waits outside the mailbox meanwhile, because
only an approval may put it there. A question needs no handler, so each agent offers to take as many jobs as its mailbox
holds, and the buyer compares the agents' backlogs.
"""

from __future__ import annotations

import asyncio
from functools import cached_property
from math import inf

from ..._concurrency._tasks import cancel
from ...bidding._awarded_jobs import ActiveContract
from ...bidding._codec import WorkerReport
from ...bidding._decision_history import JobKey
from ._job_holder import JobHolder
from ._workload import HeldJob

OFFER_S = 0.5
"""Seconds for which a job can move from a busy winner. It gets no heartbeats meanwhile, so this must stay well below
the time after which a buyer repeats an award."""


class ApprovalJobHolder(JobHolder):
    """Holds the jobs of a behavior with an `approval`."""

    _asking: asyncio.Handle | None = None

    @cached_property
    def _unasked(self) -> dict[JobKey, HeldJob]:
        """The jobs that can still move, oldest first."""
        return {}

    def free(self) -> int:
        """Return the number of further jobs for which the agent could ask for approval."""
        if not self._takes_jobs():
            return 0
        return max(0, self._worker.spec.mailbox - self._worker.queued - len(self._unasked))

    def outlook(self, now: float) -> tuple[float, float]:
        """Return the backlog and the waiting time of a new job. Even a short job can wait long for its approval."""
        workload = self.workload
        if self._is_blocked():
            return workload.backlog(), inf
        return workload.backlog(), 0.0 if self._has_free_handler() else workload.wait_s(now)

    def hold(self, job: HeldJob, *, has_moved: bool) -> None:
        """Ask for the job's approval, or let the buyer move the job first if the agent is busy."""
        asks_now = has_moved or (self._has_free_handler() and not self._unasked)
        self._track(job)
        if asks_now:
            self._ask(job)
            return
        self._unasked[job.key] = job
        if self._check is None:
            self._check_in(0.0)
        if self._asking is None:
            self._ask_at(job.order.received_s + OFFER_S)

    def ended(self, key: JobKey, *, succeeded: bool) -> None:
        """Forget a job, which may free a handler for the next job."""
        self._unasked.pop(key, None)
        super().ended(key, succeeded=succeeded)
        if self._unasked and self._has_free_handler():
            self._ask_at(self._loop.time())

    def stop(self) -> None:
        """Return the jobs for which nobody has been asked."""
        super().stop()
        cancel(self._asking)

    def _withdraw(self, job: HeldJob) -> None:
        del self._unasked[job.key]

    def _has_free_handler(self) -> bool:
        """Return whether a handler would be free if all pinned jobs were approved now."""
        workload = self.workload
        return len(workload.waiting) - len(self._unasked) + len(workload.running) < workload.slots

    def _ask_at(self, when_s: float) -> None:
        cancel(self._asking)
        self._asking = self._loop.call_at(when_s, self._ask_for_due_jobs, when_s)

    def _ask_for_due_jobs(self, when_s: float) -> None:
        self._asking = None
        now = max(when_s, self._loop.time())  # A timer can fire slightly early.
        while (job := next(iter(self._unasked.values()), None)) is not None:
            due_s = job.order.received_s + OFFER_S
            if now < due_s and not self._has_free_handler():
                self._ask_at(due_s)
                return
            assert isinstance(job.order.engagement, ActiveContract)
            if job.order.engagement.cancelled:
                job.order.engagement.end()
            elif not self._takes_jobs() or self._confirm(job, starting=False):
                del self._unasked[job.key]
                self._ask(job)

    def _ask(self, job: HeldJob) -> None:
        """Pin a job, and pass it to the worker, which asks for the approval."""
        job.pinned = True
        job.reported = True
        self._unreported.pop(job, None)
        self.report(job.order.inbox, WorkerReport(pinned=[job.key[2]]))
        self._worker.offer(job.order)
