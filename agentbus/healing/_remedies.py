"""The smallest remedy for a stuck or failing agent, which its own node chooses under ``healing=``.

The remedies are, in this order: cancel one handler, restart the agent, and restart the node. Only the agent's node sees
its running handlers and its callers, so this needs no quorum. The node asks the other healers how the agent's copies
are doing. Their answers only choose between remedies for a fault that this node has found too.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from math import inf
from typing import Protocol
from weakref import WeakSet

from .._concurrency._tasks import OwnedTasks, cancel
from .._lowlevel import Withdrawal, node_local
from .._lowlevel.workers import AgentRunner, BehaviorWorker, RunningHandler, RunningHandlers
from ..agents._handler_context import Context
from ..errors import AgentBusError
from ..peers import PeerId
from ._config import HealingConfig
from ._diagnosis import FAILING, BehaviorRecord, CallerOutcomes, Copies, CopyRecord, Episode
from ._model import Life, Record, RestartAgent, Trouble

STUCK = "stuck"
HANGS_S = 20.0
"""A handler that has run this long is compared with its copies, and the comparison is repeated at this interval."""
PATIENCE_S = 10.0
"""How long the restart of a stuck agent waits for a moment in which it would cancel no protected work."""
HAND_OVER_S = 3.0
"""How long the copies have, at least, to fetch the events of a cancelled handler."""
YOUNG_S = 5.0
"""At a restart, a handler that is younger than this gets time to finish."""
STOP_S = 15.0
"""An agent cannot be stopped if a handler still runs this long after the start of a remedy."""
MAX_THREADS = 64
"""A thread cannot be cancelled. An agent may leave this many behind."""
POLL_S = 0.23
"""It is not a round number, so that a poll does not always coincide with a timer."""


class RemedyHost(Protocol):
    """The part of the node's healer that `Remedies` needs."""

    config: HealingConfig

    def weight(self, peer: PeerId) -> float: ...
    def may_restart_node(self, trouble: Trouble, ctx: Context) -> bool: ...
    async def restart_node(self, trouble: Trouble, ctx: Context) -> None: ...
    async def copies_of(self, runner: AgentRunner, ctx: Context) -> Copies: ...
    async def write(self, record: Record, ctx: Context) -> None: ...


def _is_protected(run: RunningHandler) -> bool:
    """Return whether a run must not be cancelled. A wait for another agent may be a wait for an approval."""
    if run.is_plain_timer or run.kind == "stream" or run.limit_s == inf or (run.kind == "job" and not run.stuck):
        return True
    local_waits = ("agentbus.runtime.", "agentbus.storage.", "agentbus._turns.")
    return any(not module.startswith(local_waits) for module in run.waits_in())


def _worker_name(runner: AgentRunner, run: RunningHandler) -> str:
    return next(name for name, worker in runner.workers.items() if worker is run.source)


class Remedies:
    """Heals the agents of one node, with at most one remedy at a time for each agent."""

    def __init__(self, host: RemedyHost, ctx: Context) -> None:
        self._host, self._ctx = host, ctx
        self._handlers, self._withdrawal = node_local(ctx, RunningHandlers), node_local(ctx, Withdrawal)
        self._episodes: dict[AgentRunner, Episode] = {}
        self._working: dict[AgentRunner, asyncio.Task[None]] = {}
        self._compared_s: dict[AgentRunner, float] = {}
        self._repeated, self._reported = WeakSet[RunningHandler](), WeakSet[RunningHandler]()
        self._blocking = WeakSet[RunningHandler]()  # Work has waited for these runs, and may have expired since.
        self.tasks = OwnedTasks()

    def record_of(self, runner: AgentRunner) -> CopyRecord:
        """Return how an agent of this node is doing."""
        hanging = {run.source for run in self._handlers.latest if run.stuck or run.own_s >= HANGS_S}

        def record(worker: BehaviorWorker) -> BehaviorRecord:
            counters = worker.counters
            failed = counters.failed + counters.broken + counters.overdue
            answered = counters.handled + counters.refused - counters.broken
            return BehaviorRecord(max(0, answered), failed, worker.history.longest_s, worker in hanging)

        restarted_s = self._episodes[runner].restarted_s if runner in self._episodes else -inf
        return CopyRecord({name: record(worker) for name, worker in runner.workers.items()}, restarted_s)

    def check(self) -> None:
        """Start the remedies for stuck handlers, and forget the faults of agents that have recovered."""
        now = self._ctx.now()
        self._compared_s = {runner: at for runner, at in self._compared_s.items() if now - at < HANGS_S}
        for run in self._handlers.latest:
            is_long = run.stuck or (run.own_s >= HANGS_S and not run.declared)
            if not is_long or run.is_plain_timer or (runner := self._withdrawal.runners.get(run.agent)) is None:
                continue
            if run.overdue and runner.is_blocked_by(run):
                self._blocking.add(run)
            if runner not in self._working and (runner not in self._compared_s or self._needs_remedy(runner, run)):
                self._start(runner, self._heal_stuck)
        for runner, episode in list(self._episodes.items()):
            if self._host.weight(PeerId(runner.name, self._ctx.epoch)) < 1:
                episode.active_s = now
            elif episode.active_s < self._recent_s:
                runner.observe_outcomes(None)
                del self._episodes[runner]

    @property
    def _recent_s(self) -> float:
        return self._ctx.now() - self._host.config.window_s

    def _episode(self, runner: AgentRunner) -> Episode:
        episode = self._episodes.setdefault(runner, Episode(0.0))
        episode.active_s = self._ctx.now()
        return episode

    def _start(self, runner: AgentRunner, remedy: Callable[[AgentRunner, Copies], Awaitable[None]]) -> None:
        async def run() -> None:
            try:
                with suppress(AgentBusError):  # The broker is unavailable, and the next check tries again.
                    copies = await self._host.copies_of(runner, self._ctx)
                    if runner.state == "running":
                        await remedy(runner, copies)
            finally:
                del self._working[runner]

        if runner not in self._working and runner.state == "running":
            self._working[runner] = self.tasks.spawn(run(), f"healing: {runner.name}")

    # -- failing agents --------------------------------------------------------------------------------------------

    def convicted(self, agent: str) -> None:
        """Count the outcomes of an agent's callers from now on. Healthy agents do not pay for that."""
        if (runner := self._withdrawal.runners.get(agent)) is not None:
            episode = self._episode(runner)
            episode.convicted_s = min(episode.convicted_s, self._ctx.now())
            runner.observe_outcomes(lambda name, caller, failed: episode.outcomes.add(name, caller, failed=failed))

    def keeps_failing(self, trouble: Trouble) -> None:
        """Restart an agent that was convicted repeatedly, or its node, unless no restart can help."""
        if (runner := self._withdrawal.runners.get(trouble.life.agent)) is not None:
            self._start(runner, partial(self._heal_failing, trouble))

    async def _heal_failing(self, trouble: Trouble, runner: AgentRunner, copies: Copies) -> None:
        episode, own, recent_s = self._episode(runner), self.record_of(runner), self._recent_s
        behaviors = episode.outcomes.failing() or set(own.behaviors)
        counts = (copy.counts(behaviors) for copy in copies.values() if runner.fencing_token is None)
        works_elsewhere = any(failed < FAILING * handled for handled, failed in counts)
        culprit = episode.outcomes.culprit(works_elsewhere=works_elsewhere)
        episode.outcomes = CallerOutcomes()
        if runner.fencing_token is not None:
            episode.note_move(behaviors, own, copies, recent_s)
        if culprit:
            await self._report(trouble, f"the caller {culprit!r} causes nearly all failures, and others succeed")
        elif episode.follows:
            await self._report(trouble, "the failures have followed the singleton from another node")
        elif episode.copies_succeed(behaviors, copies, recent_s) and self._host.may_restart_node(trouble, self._ctx):
            await self._restart_node(trouble, "it fails again after its restart, while its copies succeed")
        elif episode.restart_was_useless(behaviors, own, recent_s):
            await self._report(trouble, "the last agent restart did not help")
        else:
            await self._restart_agent(runner, trouble, copies)

    # -- stuck handlers --------------------------------------------------------------------------------------------

    def _needs_remedy(self, runner: AgentRunner, run: RunningHandler) -> bool:
        if not run.overdue or run in self._repeated or _is_protected(run):
            return False
        holders = (each for each in self._handlers.latest if each.agent == run.agent and each.age_s >= run.age_s)
        if run.waits_for_lock() and any(not each.overdue and not each.waits_for_lock() for each in holders):
            return False  # An older healthy run may hold the lock.
        return run.source.spec.stuck_after_s is not None or run in self._blocking or runner.is_blocked_by(run)

    async def _heal_stuck(self, runner: AgentRunner, copies: Copies) -> None:
        self._compared_s[runner] = self._ctx.now()
        for name, worker in runner.workers.items():
            records = [copy.behaviors[name] for copy in copies.values()]
            known = (record.longest_s for record in records if record.handled)
            worker.history.of_copies_s = max(known, default=worker.history.of_copies_s)
        if await self._stuck_runs(runner):
            await self._free_stuck(runner, copies)
        elif self._is_clogged(runner) and any(not copy.hangs for copy in copies.values()):
            # The handlers must not be cancelled, but the other events need not wait for them.
            await self._withdrawal.hand_over(runner, HANGS_S + PATIENCE_S)

    def _is_clogged(self, runner: AgentRunner) -> bool:
        stuck = Counter(run.source for run in self._handlers.stuck(runner.name))
        return any(stuck[worker] >= worker.spec.concurrency for worker in runner.durable_workers)

    async def _free_stuck(self, runner: AgentRunner, copies: Copies) -> None:
        restarts = runner.needs_new_instance(self._handlers.of(runner.name)) and await self._wait_until_unprotected(
            runner
        )
        if not (stuck := await self._stuck_runs(runner)):
            return
        trouble = self._trouble(stuck[0])
        if any(run.source in runner.durable_workers for run in stuck):
            await self._withdrawal.hand_over(runner, PATIENCE_S + HAND_OVER_S)
        for run in self._handlers.of(runner.name) if restarts else stuck:
            await runner.prepare_cancel(run, charged=run.stuck and run.declared)
        restarts = restarts and await self._wait_until_unprotected(runner)  # Other work may have started meanwhile.
        stuck = [run for run in self._handlers.of(runner.name) if run in stuck and not _is_protected(run)]
        stuck = [run for run in stuck if restarts or run.kind != "timer"]  # Only a restart starts a timer again.
        if not stuck or runner.state != "running":
            return
        if not restarts:
            await self._cancel(runner, stuck, trouble)
        elif (
            stuck[0].kind != "timer"
            and self._episode(runner).hangs_only_here(
                _worker_name(runner, stuck[0]), self.record_of(runner), copies, self._recent_s
            )
            and self._host.may_restart_node(trouble, self._ctx)
        ):
            await self._restart_node(trouble, "it is stuck again after its restart, while its copies succeed")
        else:
            await self._restart_agent(runner, trouble, copies)
        for run in stuck:
            if run.kind != "durable":  # No repetition shows whether it only needed more time, so later runs get more.
                run.history.add(run.own_s)

    async def _stuck_runs(self, runner: AgentRunner) -> list[RunningHandler]:
        """Return the runs to cancel, and note which runs are repetitions."""
        for run in self._handlers.of(runner.name):
            if not run.declared and run not in self._repeated and await runner.was_cancelled(run):
                self._repeated.add(run)
            if run.stuck and run in self._repeated:
                await self._report_once(run, "a handler of this event was cancelled before")
        return [run for run in self._handlers.of(runner.name) if self._needs_remedy(runner, run)]

    def _bystanders(self, runner: AgentRunner) -> list[RunningHandler]:
        """Return the runs that a restart for a stuck handler must not cancel."""
        runs = self._handlers.of(runner.name)
        stuck = {run.source for run in runs if run.overdue}

        def is_bystander(run: RunningHandler) -> bool:
            hangs_too = run.source in stuck and run.handled_before == run.source.counters.handled
            return run in self._repeated or _is_protected(run) or (run.may_run_long and not hangs_too)

        return list(filter(is_bystander, runs))

    async def _wait_until_unprotected(self, runner: AgentRunner) -> bool:
        """Return True at a moment in which a restart would cancel no protected run, or False after `PATIENCE_S`."""
        until_s = self._ctx.now() + PATIENCE_S
        while runs := self._bystanders(runner):
            if self._ctx.now() >= until_s:  # A busy agent is always in the middle of some quick call to another agent.
                return all(run.kind in ("event", "durable", "request") and run.age_s < POLL_S for run in runs)
            await asyncio.sleep(POLL_S)
        return True

    def _trouble(self, run: RunningHandler) -> Trouble:
        reason = f"its handler {run.behavior} has run for {run.age_s:.0f} s, and its limit is {run.limit_s:.0f} s"
        return Trouble(kind=STUCK, life=Life(run.agent, self._ctx.node, self._ctx.epoch), reason=reason)

    # -- the remedies ----------------------------------------------------------------------------------------------

    async def _cancel(self, runner: AgentRunner, runs: Sequence[RunningHandler], trouble: Trouble) -> None:
        cancel(*(run.task for run in runs))
        outcome = "cancelled" + (f" {len(runs)} handlers" if len(runs) > 1 else "")
        await self._log("healing cancels a stuck handler", trouble, "cancel", outcome)
        await self._ensure_stopped(runner, runs, trouble)

    async def _restart_agent(self, runner: AgentRunner, trouble: Trouble, copies: Copies) -> None:
        spared = set[RunningHandler]()

        def must_wait() -> bool:
            """Protected work may have just begun. After its wait, it may continue until it is overdue itself."""
            runs = [run for run in self._handlers.of(runner.name) if run not in hung]
            spared.update(filter(_is_protected, runs))
            return trouble.kind == STUCK and any(
                run in spared and (_is_protected(run) or not run.overdue) for run in runs
            )

        runs = self._handlers.of(runner.name)
        hung = [run for run in runs if (run.overdue or run.own_s >= YOUNG_S) and not _is_protected(run)]
        self._episode(runner).restarted(self.record_of(runner), copies, self._ctx.now())
        runner.restart(hung, must_wait)
        await self._log("healing restarts an agent", trouble, RestartAgent.name, "restarting")
        await self._ensure_stopped(runner, hung if trouble.kind == STUCK else runs, trouble)

    async def _ensure_stopped(self, runner: AgentRunner, runs: Sequence[RunningHandler], trouble: Trouble) -> None:
        until_s = self._ctx.now() + STOP_S
        while runs:
            await asyncio.wait([run.task for run in runs], timeout=YOUNG_S)
            runs = [run for run in self._handlers.of(runner.name) if run in runs]
            if runs and self._ctx.now() >= until_s and self._host.may_restart_node(trouble, self._ctx):
                await self._restart_node(trouble, f"{runs[0].behavior} ignores its cancellation")
                return
            cancel(*(run.task for run in runs))  # A rollback in a `finally` block may hang too.
        if runner.free_abandoned_work() > MAX_THREADS and self._host.may_restart_node(trouble, self._ctx):
            await self._restart_node(trouble, f"more than {MAX_THREADS} ctx.work functions have not returned")

    async def _restart_node(self, trouble: Trouble, why: str) -> None:
        await self._host.restart_node(replace(trouble, reason=f"{trouble.reason}; {why}"), self._ctx)

    async def _report_once(self, run: RunningHandler, why: str) -> None:
        if run not in self._reported:
            self._reported.add(run)
            await self._report(self._trouble(run), why)

    async def _report(self, trouble: Trouble, why: str) -> None:
        await self._log("healing restarts nothing", trouble, "report", f"not restarted: {why}")

    async def _log(self, event: str, trouble: Trouble, action: str, outcome: str) -> None:
        self._ctx.log.warning(event, agent=trouble.life.agent, fault=trouble.reason, outcome=outcome)
        record = Record(trouble=trouble, action=action, reason=trouble.reason, rule="own node", outcome=outcome)
        await self._host.write(record, self._ctx)
