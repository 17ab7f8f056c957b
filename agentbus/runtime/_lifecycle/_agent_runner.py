"""The state machine of one agent: start, supervision, restart and stop.

The states are new -> starting -> running <-> restarting. Any state can lead to stopping -> stopped, or to failed if
supervision gives up. A restart rebuilds the agent from its constructor arguments. The mailboxes and subscriptions are
kept, so no message is missed.
`_suspension` describes what happens to the agent's work if its restarts fail.

The runner delegates hooks to `_lifecycle_hooks`, ticks and background tasks to `_background_tasks`, subscriptions to
`_dispatcher`, and `Context.work` to `_work_executor`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from ... import _upward as upward
from ..._concurrency._abandoned_tasks import let_go
from ..._concurrency._tasks import cancel, finish_despite_cancellation, spawn
from ..._support._failure_classification import classify
from ...agents._agent import Agent, mark_hosted, renew
from ...agents._agent_and_node_views import NodeView
from ...agents._behavior_specs import TURNS_OF, EverySpec
from ...agents._handler_context import Context
from ...agents._supervision import (
    LEAST_PAUSE_S,
    UNLIMITED,
    Decision,
    Escalate,
    Restart,
    RestartHistory,
    Resume,
    Supervision,
    decide,
    outlasts,
)
from ...errors import AgentStopped, Closed, ConfigurationError, error_text
from ...messaging._ports._sending_port import Port
from ...observability._counters import AgentStatistics, Counters, TimeHistogram
from .._behaviors._background_tasks import BackgroundTask, PeriodicTask
from .._behaviors._event_worker import EventWorker
from .._behaviors._mistake_warnings import is_built_in
from .._behaviors._running_handlers import RunningHandler
from .._behaviors._task_errors import failure_of, settle
from .._durable._release_check import check_release
from .._durable._worker_check import is_durable_worker
from .._work._work_executor import ExecutorRegistry
from ._agent_statistics import snapshot
from ._agent_view import AgentHost, State, source_of
from ._dispatcher import Dispatcher, WorkKind
from ._lifecycle_hooks import UNCLAIMED_S, LifecycleHooks, RunningStarts
from ._start_order import StartOrder
from ._start_outages import StartOutages
from ._suspension import resubscribe, suspend

if TYPE_CHECKING:
    from .._durable._durable_worker import DurableWorker

HOOK_S = 5.0
"""Seconds that a cancelled handler gets to end. Stop hooks and lifespans get this time or `drain_s`, whichever is
longer.
"""

STANDBY_FIRST_S = 1.0
"""Seconds for which a singleton that healing has restarted leaves its lease to the standbys."""


def _checked(policy: object, agent: str) -> Supervision:
    """Returns the policy. Raises `ConfigurationError` if the agent uses the attribute `supervision` for something
    else.
    """
    if not isinstance(policy, Supervision):
        text = f"agent {agent!r}: its attribute `supervision` is a {type(policy).__name__}, not a Supervision"
        raise ConfigurationError(f"{text}. Rename your attribute.")
    return policy


class AgentRunner(AgentHost):
    """Starts one agent, carries out the decisions of its supervision, and stops it.

    Args:
        node: the node that hosts the agent.
        port: sends the agent's messages.
        agent: an agent that has not been started yet.
        supervision: overrides the policy of the agent's class.

    Attributes:
        outages: waits out broker outages. The registry sets it for the duration of `start`.
        lost_task: whether an internal task has died since the agent last started.
        waits_out_outage: whether the agent is not running, because its restarts keep failing during an outage.
    """

    __slots__ = (
        "_companions",
        "_intake",
        "_life",
        "_lifecycle",
        "_policy",
        "_restarts",
        "_tickers",
        "lost_task",
        "outages",
        "restart_count",
        "source",
        "ticks",
        "waits_out_outage",
    )

    def __init__(self, node: NodeView, port: Port, agent: Agent, supervision: Supervision | None = None) -> None:
        super().__init__(node, port, agent)
        self.source = source_of(type(agent))
        self._policy = _checked(supervision or agent.supervision, port.source)
        self.restart_count = 0
        self.outages: StartOutages | None = None
        self.lost_task = False
        self.waits_out_outage = False
        self._restarts = RestartHistory()
        self._intake = Dispatcher(self, node)
        self._tickers: tuple[PeriodicTask, ...] = ()
        self._lifecycle: asyncio.Task[None] | None = None
        self._life: LifecycleHooks | None = None  # set until the instance's last hook has run
        self._companions: tuple[BackgroundTask, ...] = ()
        self.ticks: dict[str, Counters] = {}

    def _become(self, state: State, *, draining: bool = False) -> None:
        """Changes the state, and notifies the node if `running` has changed.

        Args:
            draining: whether handlers may still run while the agent stops.
        """
        ran = self.running
        self.state = state
        self.running = state == "running" or draining
        self.ended = state in ("failed", "stopped")
        if state not in ("restarting", "starting"):
            self.waits_out_outage = self.suspended = False
        if self.running != ran:
            self._node.agent_changed(self.name)

    def failed(self, behavior: str, error: Exception) -> None:
        self._fail(behavior, error)

    def task_failed(self, error: BaseException, *, restart: bool = True) -> None:
        if not isinstance(error, Exception):  # `SystemExit` and `KeyboardInterrupt` end the program.
            return
        if self.state == "starting":
            self.port.bus.loop.call_later(UNCLAIMED_S, partial(self.task_failed, error, restart=restart))
        elif self.state == "running":
            self.lost_task = True
            if restart:
                self._broke("internal task", error)

    # -- starting --------------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Runs `@on_start` and then subscribes. Failures are retried according to the supervision policy.

        Raises:
            AgentStopped: supervision gave up. The last failure is the exception's cause.
            Closed: the agent was stopped in the meantime.
        """
        self._become("starting")
        mark_hosted(self.agent, True)
        self._bind()
        # The hooks run before the subscriptions begin, so no message reaches an agent that is not ready. `stop` can be
        # called during each wait.
        try:
            await self._prepare()
            await check_release(self, self._node.streams)
            self._still_starting()
            await self._bring_up(rebuild=False)
            self._still_starting()
            await self._subscribe()
        except BaseException:
            await self._start_failed()
            raise
        self._run()

    async def _prepare(self) -> None:
        """Raises an error if a behavior or a limit cannot work on this node."""
        for worker in self.workers.values():
            await worker.prepare()
        if self.limits is not None:
            await self.limits.prepare()

    async def node_started(self) -> None:
        """Records what an earlier release could not undo, once all agents of the node have started.

        An error fails the node's start. After a broker outage, the call is repeated.
        """

    async def _subscribe(self) -> None:
        self.port.bus.shared(StartOrder).subscribed(self.name)
        await self._intake.begin()
        self._still_starting()

    async def _start_failed(self) -> None:
        self._intake.end()
        self._become("failed")
        self.refuse_waiting("its agent could not start")
        try:
            await finish_despite_cancellation(self._run_stop_hooks)
        finally:
            self._abort_limits()

    def _abort_limits(self) -> None:
        if self.limits is not None:
            self.limits.abort()

    def _still_starting(self) -> None:
        if self.state != "starting":
            raise Closed(f"agent {self.name!r} was stopped before it had started")

    async def _bring_up(self, *, rebuild: bool) -> None:
        """Runs the start hooks, on a new instance if `rebuild` is set.

        Failures are retried until supervision gives up. At the first start, the exception then reaches the caller of
        `add`.
        """
        first, starts = not rebuild, self.port.bus.shared(RunningStarts)
        while True:
            step = "__init__" if rebuild else "on_start"
            try:
                if rebuild:
                    with starts.allow(self._policy.start_s):
                        renew(self.agent)
                    mark_hosted(self.agent, True)
                    self._bind()
                    step = "on_start"
                if self.behaviors.has_life:
                    closing_s = max(HOOK_S, self._node.drain_s)
                    self._life = LifecycleHooks(self, self.agent, self._failed_at_last, self._broke, HOOK_S, closing_s)
                    with starts.allow(self._policy.start_s):
                        await self._life.begin(self._policy.start_s, clean=rebuild or not first)
                return
            except BaseException as raised:  # the constructor may raise anything, too
                error = failure_of(raised)
                if error is None or (first and isinstance(error, upward.ReleaseRefused)):
                    raise
                self._still_starting()  # a hook that fails during a stop is no reason to start it again
                if await self._waited_for_broker(error):
                    rebuild = True
                    continue
                if self._life is not None and step != "__init__":
                    step = self._life.step
                now = self.port.bus.loop.time()
                if first:  # All failures count. Slow attempts would otherwise leave `within_s`, and never end.
                    decision = decide(self._policy, (now,) * self.restart_count, error, now, resumable=False)
                else:
                    decision = self._decide(self._restarts, error, resumable=False)
                    self.waits_out_outage |= outlasts(self._policy, error)
                self._node.reporting.behavior_failed(self.name, step, error, type(decision).__name__.lower())
                if not isinstance(decision, Restart):
                    text = f"agent {self.name!r} could not start: {type(error).__name__}: {error_text(error)}"
                    text = self.port.bus.shared(StartOrder).explain(self.name, error, text)
                    escalate = isinstance(decision, Escalate)
                    self._give_up(AgentStopped(text), escalate=escalate, tell=escalate or not first)
                    raise AgentStopped(text) from error
                self._count_restart(error, now)
                rebuild = True  # the hooks may have run in part, so the next attempt needs a new instance
                await self._pause_before_retry(decision.delay_s, error)

    async def _waited_for_broker(self, error: Exception) -> bool:
        repeat = self.outages is not None and await self.outages.waited_out(error)
        self._still_starting()
        return repeat

    @property
    def _over_limit(self) -> bool:
        """Whether an outage has caused more restarts than the policy allows for bugs."""
        return len(self._restarts) > self._policy_after_start.max_restarts

    async def _pause_before_retry(self, delay_s: float, error: Exception) -> None:
        await suspend(self, self._intake, over_limit=self._over_limit)
        await asyncio.sleep(delay_s)
        self._still_starting()

    @property
    def unhandled(self) -> int:
        """The number of messages sent to this agent by name for which it has no behavior."""
        return self._intake.unhandled

    async def accept(self, work: WorkKind, *, quarantined: bool) -> None:
        """Subscribes to these kinds of work only. In quarantine, waiting work is returned to its senders too."""
        if self.state != "running":
            return
        await self._intake.accept(work)
        if quarantined:
            self.refuse_waiting("its agent is quarantined")

    def _run(self) -> None:
        self.lost_task = False
        self._become("running")
        if self.behaviors.every:
            self._tickers = tuple(self._ticker(spec, getattr(self.agent, spec.name)) for spec in self.behaviors.every)
        if beside := [spec.name for spec in self.behaviors.lifespans if spec.beside]:
            self._companions = tuple(
                BackgroundTask(self, name, getattr(self.agent, name), self._returned, self._companion_failed)
                for name in beside
            )
        for worker in self.workers.values():
            worker.resume()

    def _ticker(
        self, spec: EverySpec, act: Callable[[Context], Awaitable[None]], elapsed_s: float = 0.0
    ) -> PeriodicTask:
        counters = self.ticks.setdefault(spec.name, Counters())
        return PeriodicTask(self, spec, act, counters, partial(self.until_allowed, is_built_in(self, spec)), elapsed_s)

    # -- failures ------------------------------------------------------------------------------------------------------

    @property
    def _policy_after_start(self) -> Supervision:
        """The default supervision restarts an agent only if its lifespan fails. That is usually an outage of another
        server, so there is no limit to these restarts."""
        return UNLIMITED if self._policy is Agent.supervision else self._policy

    def _decide(self, restarts: RestartHistory, error: Exception, *, resumable: bool) -> Decision:
        now = self.port.bus.loop.time()
        clock_s = self.port.bus.clock_us() / 1e6
        return restarts.decide(self._policy_after_start, error, now, clock_s, resumable=resumable)

    def _fail(self, behavior: str, error: Exception, *, resumable: bool = True) -> None:
        if self.state != "running":
            self._failed_at_last(behavior, error)
            return
        now = self.port.bus.loop.time()
        decision = self._decide(self._restarts, error, resumable=resumable)
        self._report(behavior, error, type(decision).__name__.lower())
        self._carry_out(decision, error, now)

    def _failed_at_last(self, behavior: str, error: Exception) -> None:
        self._report(behavior, error, self.state)

    def _report(self, behavior: str, error: Exception, outcome: str) -> None:
        has_caller = any(spec.name == behavior for spec in self.behaviors.rpc)
        self._node.reporting.behavior_failed(self.name, behavior, error, outcome, answered=has_caller)

    def _broke(self, behavior: str, error: Exception) -> None:
        """Handles a lifespan that ended early. The agent cannot continue without the lifespan's resource."""
        if self.state == "starting":
            self.port.bus.loop.call_later(UNCLAIMED_S, self._broke, behavior, error)
            return
        lifecycle = self._lifecycle
        self._fail(behavior, error, resumable=False)
        if self.state == "failed" and self._lifecycle is lifecycle:  # A singleton has begun to end by itself.
            self._transition(self._end_instance(), "end")

    def _returned(self, companion: BackgroundTask) -> None:
        """Stops the node because a background task has returned."""
        if self.state == "running":
            self.log.warning(
                "a lifespan without `yield` has returned, so its node stops: write `yield` after opening a client or "
                "server, or `await server.serve_forever()`",
                behavior=companion.name,
            )
            self._node.agent_ended(self.name, None, escalate=True)

    def _companion_failed(self, companion: BackgroundTask, error: Exception) -> float | None:
        """Returns the delay before a failed background task is restarted.

        Returns None if the task is not restarted, or if the whole agent is. An error of agentbus, such as a lost
        connection, never stops the agent.
        """
        from_agentbus = classify(error).from_agentbus
        if self.state != "running" or (self._policy.on_failure == "restart" and not from_agentbus):
            self._fail(companion.name, error)
            return None
        now = self.port.bus.loop.time()
        decision = self._decide(companion.restarts, error, resumable=False)
        companion.restarts = companion.restarts.with_restart(self._policy, error, now)
        if not isinstance(decision, Restart) and not from_agentbus:
            self._node.reporting.behavior_failed(self.name, companion.name, error, type(decision).__name__.lower())
            self._carry_out(decision, error, now)
            return None
        pause_s = decision.delay_s if isinstance(decision, Restart) else self._policy.max_backoff_s
        pause_s = max(pause_s, LEAST_PAUSE_S) if len(companion.restarts) > 1 else pause_s
        self._node.reporting.behavior_failed(self.name, companion.name, error, "resume")
        self.log.warning(
            "a lifespan failed and will be restarted", behavior=companion.name, error=error_text(error), in_s=pause_s
        )
        return pause_s

    def _carry_out(self, decision: Decision, error: Exception, now: float) -> None:
        if isinstance(decision, Resume):
            return
        self._interrupt()
        if isinstance(decision, Restart):
            self._become("restarting")
            self._count_restart(error, now)
            # An agent that connects in its handlers always starts, and then fails again.
            self.waits_out_outage = len(self._restarts.outages) > self._policy.max_restarts
            self._transition(self._restart(decision.delay_s), "restart")
            return
        text = (
            f"agent {self.name!r} failed more than {self._policy.max_restarts} times in {self._policy.within_s:g} s, "
            f"last with {type(error).__name__}: {error_text(error)}"
        )
        self._give_up(AgentStopped(text), escalate=isinstance(decision, Escalate))

    def _count_restart(self, error: Exception, now: float) -> None:
        self.restart_count += 1
        self._restarts = self._restarts.with_restart(self._policy, error, now)

    def _transition(self, work: Coroutine[Any, Any, None], name: str) -> None:
        """Start a step of the lifecycle. If it fails, the agent fails, so that no request waits for it forever."""

        def failed(error: BaseException) -> None:
            if not self.ended and self.state != "stopping":
                self.lost_task = True
                self._give_up(AgentStopped(f"agent {self.name!r} could not {name}: {error!r}"), escalate=False)
                if self._lifecycle is task:  # The stop hooks must still run, and a singleton must release its lease.
                    self._transition(self._end_instance(), "end")

        task = self._lifecycle = spawn(work, f"{self.name}: {name}", on_failure=failed)

    async def _restart(self, delay_s: float) -> None:
        await self._end_instance()
        if self.ended:
            return
        if self.waits_out_outage:
            await suspend(self, self._intake, over_limit=self._over_limit)
        await asyncio.sleep(delay_s)
        self._become("starting")
        with suppress(AgentStopped):
            await self._bring_up(rebuild=True)
            await resubscribe(self, self._intake)
            self._run()

    async def _end_instance(self) -> None:
        # `@on_stop` is the last call on an instance, so its cancelled handlers must end first.
        await settle([*self.tasks(), *self._others()], HOOK_S)
        await self._run_stop_hooks()

    def _others(self) -> list[asyncio.Task[None]]:
        """Returns the periodic and background tasks, which run even without messages."""
        return [*(ticker.task for ticker in self._tickers), *(companion.task for companion in self._companions)]

    def _give_up(self, error: AgentStopped, *, escalate: bool, tell: bool = True) -> None:
        self._become("failed")
        self._intake.end()
        self._interrupt()
        for worker in self.workers.values():
            worker.reject_waiting("the agent was given up")
        if tell:
            self._node.agent_ended(self.name, error, escalate)

    def _interrupt(self) -> None:
        """Cancels every behavior but the one that calls this."""
        current = asyncio.current_task()
        cancel(*(task for task in self._others() if task is not current))
        for worker in self.workers.values():
            worker.cancel(but=current)

    # -- healing ---------------------------------------------------------------------------------------------------

    def restart(self, hung: Sequence[RunningHandler], must_wait: Callable[[], bool]) -> None:
        """Restarts a running agent, which does not count against `max_restarts`. A standby takes over a singleton.

        The `hung` handlers are cancelled at once, and the others get `HOOK_S` to finish, or longer while `must_wait`.
        """

        async def drain_and_restart() -> None:
            while await settle(self.tasks(), HOOK_S) and must_wait():
                pass
            self._interrupt()
            await self._restart(STANDBY_FIRST_S if moves else 0.0)

        if self.state != "running":
            return
        self._become("restarting")
        self.restart_count += 1
        if moves := self.fencing_token is not None:
            self._intake.end()
            for worker in self.durable_workers:
                worker.return_waiting()
        for ticker in self._tickers:
            ticker.end()
        cancel(*(run.task for run in hung))
        self._transition(drain_and_restart(), "restart")

    def needs_new_instance(self, runs: Sequence[RunningHandler]) -> bool:
        """Whether healing should restart the agent, instead of cancelling only the stuck ones of its runs."""
        return True

    def free_abandoned_work(self) -> int:
        """See `Executor.free_abandoned`."""
        return self.port.bus.shared(ExecutorRegistry).of(self.name).free_abandoned()

    def is_blocked_by(self, run: RunningHandler) -> bool:
        """Whether other work waits for a handler."""
        worker = run.source
        return bool(worker.holds_up_work or (is_durable_worker(worker) and worker.backlog.waiting))

    async def was_cancelled(self, run: RunningHandler) -> bool:
        """Whether healing has cancelled a handler of the same event before. Raises `StorageFailed`, `NotConnected`."""
        job = run.inbound and run.inbound.job
        return job is not None and is_durable_worker(run.source) and await run.source.was_cancelled(job)

    async def prepare_cancel(self, run: RunningHandler, *, charged: bool) -> None:
        """Records that healing cancels a handler, and whether that counts as an attempt. Raises as `was_cancelled`."""
        if is_durable_worker(run.source) and (job := run.inbound and run.inbound.job) is not None:
            await run.source.prepare_cancel(job, charged=charged)

    # -- stopping --------------------------------------------------------------------------------------------------

    def begin_stop(self) -> None:
        """Stops accepting work. Running handlers continue, and waiting messages stay until `refuse_waiting` or their
        turn.
        """
        cancel(self._lifecycle)
        # `running` stays true, so that handlers can still take the messages that wait.
        self._become("stopping" if self.state != "failed" else "failed", draining=self.state == "running")
        for ticker in self._tickers:
            ticker.end()
        for worker in self.workers.values():
            worker.begin_stop()
        self._intake.end()

    def refuse_waiting(self, why: str = "its agent is stopping") -> None:
        """Answers waiting requests with `Busy`, and returns waiting durable events to the stream. Live events stay."""
        for worker in self.workers.values():
            if not isinstance(worker, EventWorker):
                worker.reject_waiting(why)
        if self.limits is not None and self.state == "stopping":
            self.limits.return_waiting()

    @property
    def waiting(self) -> bool:
        """Whether any mailbox holds messages."""
        return any(worker.waiting for worker in self.workers.values())

    def drop_waiting(self) -> None:
        """Drops the messages that are still waiting. Running handlers continue."""
        for worker in self.workers.values():
            worker.halt("its agent is stopping")

    def tasks(self) -> list[asyncio.Task[None]]:
        """Returns the tasks that are handling a message or a tick."""
        ticks = [ticker.task for ticker in self._tickers if ticker.busy]
        handlers = [task for worker in self.workers.values() for task in worker.tasks]
        return [*handlers, *ticks, *(task for task in self.drained if not task.done())]

    def runs(self, task: asyncio.Task[object] | None) -> bool:
        """Whether a behavior of this agent, or its restart, runs in that task."""
        if task is None:
            return False
        life = self._life.task if self._life is not None else None
        return task in (self._lifecycle, life) or task in self.tasks() or task in self._others()

    async def end(self) -> None:
        """Drops the messages that still wait, cancels the running handlers, and runs `@on_stop`."""
        # Step 1: start no more handlers, and cancel the running ones.
        self._become(self.state)
        for worker in self.workers.values():
            worker.reject_waiting("its node is gone")
            worker.cancel()
        others = self._others()
        cancel(*others)
        # Step 2: wait a limited time for them to end.
        for task in await settle([*self.tasks(), *others, *([self._lifecycle] if self._lifecycle else [])], HOOK_S):
            self.log.error("a behavior ignores its cancellation and is left behind", behavior=task.get_name())
            let_go(task)
        self.drop_waiting()  # the rest of a frame whose handler was cancelled
        await settle([task for worker in self.workers.values() for task in worker.after_handlers()], HOOK_S)
        # Step 3: run `@on_stop`. Even an agent that has failed for good may hold files or tasks.
        await self._run_stop_hooks()
        if self.limits is not None:
            await self.limits.aclose()
        if self.state == "stopping":
            self._become("stopped")
            self.drop_waiting()  # messages that arrived while the stop hooks ran
        for worker in self.workers.values():
            worker.end_stop()
        mark_hosted(self.agent, False)

    def abort(self) -> None:
        """Ends the agent as a crash would, without replies or hooks."""
        self._become("failed")
        if self._life is not None:
            self._life.abort()
            self._life = None
        self.port.bus.shared(ExecutorRegistry).close(self.name)
        cancel(self._lifecycle)
        self._intake.end()
        self._interrupt()
        for worker in self.workers.values():
            worker.abort()
        self._abort_limits()
        mark_hosted(self.agent, False)

    async def _run_stop_hooks(self) -> None:
        life = self._life
        if life is not None and life.begun:
            await life.end()
            if self._life is life:
                self._life = None
        self.port.bus.shared(ExecutorRegistry).close(self.name)

    # -- statistics ------------------------------------------------------------------------------------------------

    def events(self) -> int:
        """See `Counted.events`."""
        total = 0
        for worker in self.workers.values():  # Detection polls every agent, and a loop is faster than `sum`.
            total += worker.counters.events
        return total

    def statistics(self) -> AgentStatistics:
        """Returns a snapshot of the agent's counters."""
        return snapshot(self, self.restart_count, self.ticks)

    def time_handlers(self) -> None:
        """Starts recording the times of the handlers. The handler of a durable request only reads, and is left out."""
        for name, worker in self.workers.items():
            if worker.times is None and f"{TURNS_OF}{name}" not in self.workers:
                worker.times = TimeHistogram()

    @property
    def handler_times(self) -> dict[str, TimeHistogram]:
        """The times that were recorded since `time_handlers`, by the name of the method."""
        workers = self.workers.items()
        return {name.removeprefix(TURNS_OF): worker.times for name, worker in workers if worker.times is not None}

    @property
    def durable_workers(self) -> list[DurableWorker]:
        """The workers that share a durable consumer with other agents of the same durable name."""
        return [worker for worker in self.workers.values() if is_durable_worker(worker)]
