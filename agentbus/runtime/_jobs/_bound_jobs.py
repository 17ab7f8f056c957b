"""Decides whether a job that its buyer cannot move is done here or subcontracted. See `_subcontracting`."""

from __future__ import annotations

from collections.abc import Callable

from ...agents._agent_and_node_views import AgentView
from ...agents._behavior_specs import PolicySpec
from ...agents._bidding_policies import Decision
from ...bidding._awarded_jobs import ActiveContract
from ...bidding._contract_net import Terms
from ...bidding._decision_history import JobKey
from ...messaging._encoding._inbound_message import Inbound
from ._subcontracting import Subcontractor, WonJob
from ._workload import SHORT_S


class BoundJobs:
    """The jobs of one behavior that are bound to their winner.

    Args:
        decide: Returns the agent's current decision about a job.
        enqueue: Puts a job into the behavior's mailbox.

    Attributes:
        kept: For each job that is done here, its cost and the time at which it entered the mailbox.
    """

    def __init__(
        self,
        host: AgentView,
        spec: PolicySpec,
        decide: Callable[[bytes, Terms], Decision],
        enqueue: Callable[[JobKey, Inbound, ActiveContract], None],
    ) -> None:
        self.kept: dict[JobKey, tuple[float, float]] = {}
        self.subcontractor = Subcontractor(host, spec, decide, self._keep)
        self._host = host
        self._slots = spec.concurrency
        self._enqueue = enqueue
        # Whether each of the last jobs took at most `SHORT_S`. A pause of the process can make a single job look long.
        self._short_jobs = (False, False)
        self._filling = False

    @property
    def backlog(self) -> int:
        """The number of jobs that wait or run here."""
        return len(self.kept) + len(self.subcontractor.deferred)

    def queue(self) -> float:
        """Return the cost of the jobs that are done here, divided by the concurrency."""
        return sum([cost for cost, _ in self.kept.values()]) / self._slots

    def take(self, won: WonJob, *, final: bool, stale: bool) -> None:
        """Do a job here, unless other awards since the bid have made this agent busy."""
        is_busy = len(self.kept) + self.subcontractor.job_count >= self._slots
        overtakes = bool(self.subcontractor.deferred)  # A steady flow of such jobs would starve the deferred jobs.
        if final or (won.reopen is None and won.streams) or not (overtakes or (stale and is_busy)):
            self._keep(won)
        elif any(self._short_jobs) or overtakes:
            self.subcontractor.defer(won)
            self._fill_handlers()
        else:
            self.subcontractor.take(won)

    def ended(self, key: JobKey) -> None:
        if (kept := self.kept.pop(key, None)) is not None:
            _, since_s = kept
            self._short_jobs = (self._short_jobs[1], self._host.port.bus.loop.time() - since_s <= SHORT_S)
            self._fill_handlers()

    def _keep(self, won: WonJob) -> None:
        self.kept[won.key] = won.engagement.contract.cost, self._host.port.bus.loop.time()
        self._enqueue(won.key, won.order, won.engagement)

    def _fill_handlers(self) -> None:
        """Pass deferred jobs to the free handlers, so that a burst runs in one loop iteration and shares frames."""
        if self._filling:  # a full mailbox ends a job while it is being kept
            return
        self._filling = True
        try:
            while self.subcontractor.deferred and len(self.kept) < self._slots and self._host.running:
                self.subcontractor.resume_one()
        finally:
            self._filling = False
