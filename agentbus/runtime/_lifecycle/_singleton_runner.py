"""The state machine of a singleton or a checkpointed agent, which runs on only one node at a time.

Every node that hosts the agent is a candidate for a lease, and is in the state "standby". The holder of the lease runs
the agent for one *term*. A term ends when the lease is lost, another process has taken over the agent's state, the
agent is quarantined, the node's clock is wrong, or supervision restarts it. Each term has a new instance, and a new
fencing token.

A term ends in this order: the subscriptions end, the handlers are cancelled, `@on_stop` runs, and the lease is
released. `entities._singletons._runner` adds the state of an agent that has one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from math import inf

from google.protobuf.message import Message

from ... import _upward as upward
from ..._support._failure_classification import classify
from ...agents._agent import Agent, mark_hosted
from ...agents._agent_and_node_views import NodeView
from ...agents._behavior_specs import EverySpec, OnSpec, RpcSpec
from ...agents._handler_context import Context
from ...agents._middleware import Handler
from ...agents._supervision import Supervision
from ...errors import AgentStopped, Busy, ConfigurationError, error_text
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import STANDBY_TYPE, NotStarted, StandbyQuery, full_name
from ...messaging._ports._sending_port import Port
from ...transports._interface import Subscription, has_custom_permissions
from .._behaviors._background_tasks import PeriodicTask
from .._behaviors._behavior_worker import answer
from .._behaviors._mistake_warnings import is_built_in
from .._durable._release_check import check_release
from ._agent_runner import AgentRunner
from ._catch_up import CatchUp
from ._dispatcher import WorkKind
from ._request_redirector import RequestRedirector

RETRY_S = 1.0
"""The shortest pause after a term that could not start, in seconds. A standby takes the lease during the pause."""
FAILURE_S = 60.0
"""Seconds beyond its pause for which a failed start makes the node not ready. The cause may have been an outage, and a
standby cannot try again while another node holds the lease."""
FREE_S = 5.0
"""Seconds for which the lease must stay free before a node with a wrong clock takes it."""
GIVE_WAY_S = 60.0
"""Seconds after which such a node releases the lease again, for a standby that has started since."""


class _StartFailed(Exception):
    """A start hook has failed, and supervision allows another attempt after `delay_s` seconds."""

    def __init__(self, delay_s: float, error: Exception) -> None:
        self.delay_s, self.error = delay_s, error


class SingletonRunner(AgentRunner):
    """Runs an agent while this node holds the agent's lease. The arguments are those of `AgentRunner`."""

    __slots__ = (
        "_catch_up",
        "_failing_until_s",
        "_gave_way_s",
        "_has_run",
        "_lease",
        "_schedule",
        "_standby",
        "_token",
        "redirector",
    )

    def __init__(self, node: NodeView, port: Port, agent: Agent, supervision: Supervision | None = None) -> None:
        super().__init__(node, port, agent, supervision)
        self._lease = upward.SingletonLease(
            Context(self), agent, lambda: node.connections, self._end_term, self._policy.start_s
        )
        self._schedule: upward.SingletonSchedule | None = None
        self._token: int | None = None
        self._catch_up: CatchUp | None = None
        self._standby: list[Subscription] = []
        self.redirector = RequestRedirector(self)
        self._has_run = False
        self._failing_until_s = self._gave_way_s = -inf

    @property
    def cannot_take_over(self) -> bool:
        """Whether the last start has failed."""
        return self.port.bus.loop.time() < self._failing_until_s

    @property
    def fencing_token(self) -> int | None:
        return None if self._token is None else self._lease.fencing_token_of(self._token)

    def refusal(self, text: str) -> Busy:
        return super().refusal(text) if self.state == "running" else NotStarted(text)

    @property
    def redirects_when_stopped(self) -> bool:
        """Whether a stop that begins now opens the redirector."""
        return self.state in ("starting", "running")

    def guarded(self, handler: Handler, spec: OnSpec | RpcSpec) -> Handler:
        lease = self._lease

        async def while_held(message: Message, ctx: Context) -> Message | None:
            if not lease.confirmed:
                await lease.wait_until_confirmed()  # The end of the term cancels this wait.
            return await handler(message, ctx)

        return while_held

    def _gate_changed(self) -> None:
        super()._gate_changed()
        if self.gate is None and self._catch_up is not None:
            self._catch_up.mark_stale()

    async def until_allowed(self, built_in: bool = False) -> None:
        if self.gate is not None and not built_in:
            await self.gate.opened.wait()
        await self._lease.wait_until_confirmed()
        if not built_in:
            await self.caught_up()

    async def caught_up(self) -> None:
        task = asyncio.current_task()
        if self._catch_up is None or any(task in each.tasks for each in self.durable_workers if each.source):
            raise ConfigurationError(
                "ctx.caught_up() cannot wait in a hook or in a durable @on method, because the durable events are "
                "handled only after that method returns. Call it in a request handler."
            )
        await self._catch_up.wait()
        while not self._lease.confirmed:
            await self._lease.wait_until_confirmed()
            await self._catch_up.wait()

    # -- starting a term -------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Runs the agent if its lease is free, and otherwise stands by. Raises as `AgentRunner.start` does."""
        self._become("starting")
        mark_hosted(self.agent, True)
        self._bind()
        try:
            await self._prepare()
            await check_release(self, self._node.streams)
            free = await self._lease.open()
            self._still_starting()
            self._offer_to_stand_by(True)
            may_hold = await self._check_release(has_lease=free)
            self._still_starting()
            if free and may_hold:
                await self._start_term()
            else:
                self._become("standby")
                self._transition(self._next_term(0.0, may_hold=may_hold), "stand by")
        except BaseException:
            await self._start_failed()
            raise

    async def _start_term(self) -> None:
        rebuild, self._has_run = self._has_run, True
        self._become("starting")
        self._token = self._lease.token
        for worker in self.workers.values():
            worker.reset()
        await self._lease.load_offsets()
        self._still_starting()
        await self._begin_term()
        self._still_starting()
        await self._bring_up(rebuild=rebuild)
        await self._lease.started()
        self._still_starting()
        await self._subscribe()
        self._failing_until_s = -inf
        self._run()
        self.log.info("this node runs the singleton", fencing_token=self.fencing_token)
        if self._lease.token != self._token or not self._lease.eligible:
            self._end_term("the lease ended while the agent was starting")

    async def _check_release(self, *, has_lease: bool) -> bool:
        """Returns whether this release may run the agent now. Raises `ReleaseRefused` if it never may."""
        return True

    async def _wait_for_release(self) -> None:
        """Waits without the lease until `_check_release` may have changed its result."""

    async def _begin_term(self) -> None:
        """Called with the lease, before the start hooks."""

    async def _subscribe(self) -> None:
        await self._begin_work(super()._subscribe)

    async def _begin_work(self, subscribe: Callable[[], Awaitable[None]]) -> None:
        timers = [spec for spec in self.behaviors.every if not is_built_in(self, spec)]
        self._schedule = upward.SingletonSchedule(Context(self), self._lease.bucket, timers)
        await self._schedule.load()
        self._still_starting()
        await subscribe()
        sources = dict.fromkeys(worker.source for worker in self.durable_workers if worker.source is not None)
        self._catch_up = CatchUp(list(sources), self.port.bus, lambda: self.connections, self.log, self.task_failed)
        if timers:
            self._catch_up.use()

    def _ticker(
        self, spec: EverySpec, act: Callable[[Context], Awaitable[None]], elapsed_s: float = 0.0
    ) -> PeriodicTask:
        schedule = self._schedule
        assert schedule is not None

        async def record_and_act(ctx: Context) -> None:
            await schedule.record_tick(spec.name)
            await self._lease.wait_until_confirmed()
            await act(ctx)

        return super()._ticker(spec, record_and_act, schedule.elapsed_s(spec.name))

    async def _next_term(self, delay_s: float, *, may_hold: bool = True) -> None:
        """Stands by until this node holds the lease and the agent has started."""
        while True:
            await asyncio.sleep(delay_s)
            self.lost_task = False  # A standby needs no task of the previous term.
            if not may_hold:
                await self._lease.release()
                await self._wait_for_release()
            await self._lease.acquire()
            try:
                await check_release(self, self._node.streams)  # More work may be waiting than at the start.
                if not (may_hold := await self._check_release(has_lease=True)):
                    delay_s = 0.0
                    continue
                await self._start_term()
                return
            except _StartFailed as failed:
                self._report_failed_start(failed.error)
                delay_s = max(failed.delay_s, RETRY_S)
            except AgentStopped:
                self._failing_until_s = inf
                await self._run_stop_hooks()
                return
            except Exception as error:
                self._report_failed_start(error)
                lasting = isinstance(error, ConfigurationError) or not classify(error).from_agentbus
                delay_s = self._policy.max_backoff_s if lasting else RETRY_S
            await self._resign()

    def _report_failed_start(self, error: Exception) -> None:
        counts_s = inf if isinstance(error, ConfigurationError) else self._policy.max_backoff_s + FAILURE_S
        self._failing_until_s = self.port.bus.loop.time() + counts_s
        self.log.error("the singleton could not start", error=f"{type(error).__name__}: {error_text(error)}")

    async def _pause_before_retry(self, delay_s: float, error: Exception) -> None:
        if self._lifecycle is None:  # The first start must return or raise, so it keeps the lease.
            await super()._pause_before_retry(delay_s, error)
        else:
            raise _StartFailed(delay_s, error)

    # -- ending a term ---------------------------------------------------------------------------------------------

    def _end_term(self, why: str) -> None:
        if self.state == "running":
            self.log.warning("this node no longer runs the singleton", why=why)
            self._interrupt()
            self._become("restarting")
            self._transition(self._restart(0.0), "stand by")

    def _interrupt(self) -> None:
        self._intake.end()  # A stopped reader does not count the event of a cancelled handler as a retry.
        super()._interrupt()

    async def accept(self, work: WorkKind, *, quarantined: bool) -> None:
        """Gives up the lease in quarantine. Otherwise all work is accepted, because no other copy runs."""
        if self._lease.eligible == quarantined and self.state not in ("stopping", "stopped", "failed"):
            self._lease.eligible = not quarantined
            self._offer_to_stand_by(not quarantined)
            if quarantined:
                self._end_term("it is quarantined")

    async def give_way(self, unfit: bool, *, in_demand: bool) -> None:
        """See `HoldingRunner`."""
        if self.ended or self.state == "stopping":
            return
        now = self.port.bus.loop.time()
        self._lease.patience_s = FREE_S if unfit else 0.0
        self._offer_to_stand_by(self._lease.eligible and not unfit)
        if not unfit:
            self._gave_way_s = -inf
        elif in_demand and self.state == "running" and now - self._gave_way_s >= GIVE_WAY_S:
            self._gave_way_s = now
            self._end_term("the node's clock is wrong")

    async def _restart(self, delay_s: float) -> None:
        await self._resign()
        await self._next_term(delay_s)

    async def _resign(self) -> None:
        self._become("restarting")
        self._intake.end()
        self.drop_waiting()
        await self._end_instance()
        self.drop_waiting()  # messages that the broker had already sent
        self._become("standby")

    def _give_up(self, error: AgentStopped, *, escalate: bool, tell: bool = True) -> None:
        ran = self.state == "running"
        super()._give_up(error, escalate=escalate, tell=tell)
        if ran:
            self._transition(self._end_instance(), "end")

    def begin_stop(self) -> None:
        self._lease.eligible = False
        self._offer_to_stand_by(False)
        if self.redirects_when_stopped:
            self.redirector.open()
        super().begin_stop()
        if self._catch_up is not None:
            self._catch_up.close()

    async def _run_stop_hooks(self) -> None:
        self._end_catch_up()
        await super()._run_stop_hooks()
        await self._end_work()
        self._token = None
        if self.state == "restarting":
            await self._lease.release()
        else:
            self._offer_to_stand_by(False)
            await self._lease.close()

    async def _end_work(self) -> None:
        """Called after the stop hooks, before the lease is released."""

    def _end_catch_up(self) -> None:
        if self._catch_up is not None:
            self._catch_up.close()
            self._catch_up = None

    def abort(self) -> None:
        super().abort()
        self.redirector.close()
        self._offer_to_stand_by(False)
        self._end_catch_up()
        self._lease.abort()

    # -- callers that wait for a holder ----------------------------------------------------------------------------

    def _offer_to_stand_by(self, offer: bool) -> None:
        """Starts or stops answering `StandbyQuery`, which tells a caller that its request is worth sending again."""
        bus = self.port.bus
        if offer and not self._standby:
            subjects = [bus.subjects.agent(self.name, STANDBY_TYPE)]
            if not has_custom_permissions(bus.transport):
                subjects += [bus.subjects.standby(full_name(spec.type)) for spec in self.behaviors.rpc]
            self._standby = [bus.listen(each, self._answer_query, STANDBY_TYPE, "standby") for each in subjects]
        elif not offer:
            for subscription in self._standby:
                subscription.drain()  # A caller would take an unanswered query to mean that no standby exists.
            self._standby = []

    def _answer_query(self, inbound: Inbound) -> None:
        for index in range(len(inbound.frame.payloads)):
            answer(self, inbound, index, StandbyQuery())
