"""Keeps a worker that has lost contact with a buyer from starting the buyer's waiting jobs.

A buyer gives the jobs of a silent winner to other bidders. The winner cannot rely on its connection to notice this. A
stalled link looks healthy for seconds, a paused process reads old awards, and a site's broker stays reachable when the
uplink fails. Only the buyer knows who has a job.

A job may therefore start only shortly after its award, or after the buyer has confirmed it. The buyer waits `SILENCE_S`
after each award and confirmation before it replaces a winner. The worker counts `VALID_S` from its bid or its question,
which was earlier, so no clocks are compared.

One question covers all waiting jobs of a buyer. A worker with short jobs asks ahead, and never waits for the answer.
A worker with long jobs waits one round trip for each job.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf

from ...bidding._codec import JobConfirmation, WorkerReport
from ...bidding._decision_history import JobKey
from ...messaging._requests._heartbeat_monitor import SILENCE_S
from ._workload import HeldJob, Workload

VALID_S = SILENCE_S - 0.5
"""Seconds after a bid or a question in which the buyer has certainly not replaced the winner."""
FRESH_S = 0.25
"""Seconds after a buyer's message in which a job may start. A job that starts in a stall may have to run again."""
ROUND_TRIPS = 20
"""On a slow link, a confirmation is fresh for this many round trips, which limits the share of time spent waiting."""
REPEAT_S = 0.5
"""Seconds after which a question without an answer is sent again."""
BLOCKING_S = 2.0
"""Seconds for which a job without a confirmation may keep the jobs of other buyers from its handler."""


class Confirmations:
    """The confirmations for the jobs of one behavior.

    Args:
        report: Sends a report to a buyer's inbox.
    """

    def __init__(
        self, workload: Workload, loop: asyncio.AbstractEventLoop, report: Callable[[str, WorkerReport], None]
    ) -> None:
        self._workload = workload
        self._loop = loop
        self._report = report
        # For each job that has a handler and waits for its buyer: the time of its first question, and the answer.
        self._starting: dict[JobKey, tuple[float, asyncio.Future[bool]]] = {}

    def awarded(self, job: HeldJob) -> None:
        """Treat an award as a confirmation of the bid."""
        _extend(job, asked_s=job.bid.made_s, answered_s=job.order.received_s, fresh_s=FRESH_S)

    def ask(self, job: HeldJob, *, is_starting: bool = False) -> None:
        """Ask the buyer of a job to confirm its waiting jobs, and that job too if it `is_starting`."""
        now = self._loop.time()
        due = [each for each in self._workload.waiting.values() if each.renew_s <= now and is_same_buyer(each, job)]
        for each in due:
            each.renew_s = now + FRESH_S / 2
        starting = [job.key[2]] if is_starting else []
        if calls := starting + [each.key[2] for each in due]:
            # A job that counts as started is not replaced soon, so its answer is valid even if it takes long.
            self._report(job.order.inbox, WorkerReport(started=starting, unconfirmed=calls, asked_s=now))

    async def wait_for(self, job: HeldJob) -> bool | None:
        """Return whether the buyer confirms a job that has a handler, or None if the worker cannot wait longer."""
        since_s = self._loop.time()
        answer: asyncio.Future[bool] = self._loop.create_future()
        self._starting[job.key] = since_s, answer
        try:
            while not answer.done():
                if self._must_give_up(job, since_s):
                    return None
                self.ask(job, is_starting=True)
                await asyncio.wait([answer], timeout=REPEAT_S)
            return answer.result()
        finally:
            del self._starting[job.key]

    def _must_give_up(self, job: HeldJob, since_s: float) -> bool:
        now = self._loop.time()
        if now < since_s + BLOCKING_S:
            return False
        return now >= job.until_s or not all(is_same_buyer(each, job) for each in self._workload.waiting.values())

    def receive(self, buyer: str, epoch: int, answer: JobConfirmation) -> None:
        """Handle a buyer's answer. The caller returns the waiting jobs that the answer revokes."""
        now = self._loop.time()
        fresh_s = max(FRESH_S, ROUND_TRIPS * (now - answer.asked_s))
        for call in answer.confirmed:
            if (job := self._workload.waiting.get((buyer, epoch, call))) is not None:
                _extend(job, asked_s=answer.asked_s, answered_s=now, fresh_s=fresh_s)
        for calls, is_confirmed in ((answer.confirmed, True), (answer.revoked, False)):
            for call in calls if self._starting else ():
                since_s, future = self._starting.get((buyer, epoch, call), (inf, None))
                if future is not None and since_s <= answer.asked_s and not future.done():
                    future.set_result(is_confirmed)


def is_same_buyer(job: HeldJob, other: HeldJob) -> bool:
    return job.key[1] == other.key[1] and job.key[0] == other.key[0]


def _extend(job: HeldJob, *, asked_s: float, answered_s: float, fresh_s: float) -> None:
    job.confirmed_until_s = min(answered_s + fresh_s, asked_s + VALID_S)
    job.renew_s = (answered_s + job.confirmed_until_s) / 2
