"""Ties an `EntityService` to the lifecycle of its agent."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, cast

from .._support._subjects import expand_topic
from ..agents._behavior_specs import OnSpec, RpcSpec
from ..agents._middleware import Handler
from ..errors import AgentStopped, DefinitionError, Unauthorized
from ..messaging._encoding._inbound_message import Inbound
from ..messaging._encoding._serialization import full_name
from ..observability._counters import AgentStatistics
from ..runtime._behaviors._behavior_worker import BehaviorWorker
from ..runtime._behaviors._running_handlers import RunningHandler
from ..runtime._lifecycle._agent_runner import AgentRunner
from ..runtime._lifecycle._dispatcher import WorkKind
from ..transports._interface import Subscription
from ._codec import DeleteEntityKey, EntityWaits, SkipEntityWork
from ._context import reminder_key
from ._machine import Lane
from ._reads import refusing_changes
from ._service import EntityService
from ._workers import KeyedEventWorker, KeyedRequest, KeyedRequestWorker

HUNG_KEYS = 3
HUNG_S = 5.0
"""If this many keys wait this long, and their behaviors no longer succeed, the instance is broken and not a key."""


class EntityRunner(AgentRunner):
    """Runs one copy of an `Entity`. The copy holds partitions only while it is running and not quarantined."""

    _service: EntityService | None = None
    _live_events: tuple[Subscription, ...] = ()
    _quarantined = False
    _has_run = False
    _listening = False
    _unfit = False
    _work = WorkKind.ALL

    @property
    def service(self) -> EntityService:
        """The service, which exists before the first message arrives."""
        assert self._service is not None
        return self._service

    def _worker(self, spec: OnSpec | RpcSpec, handler: Handler) -> BehaviorWorker:
        if spec.key is None:
            return super()._worker(spec, handler)
        if isinstance(spec, OnSpec):
            return KeyedEventWorker(self, spec, handler)
        if spec.read_only and spec.type is not SkipEntityWork:  # Middleware must not fail a skip that has happened.
            handler = refusing_changes(handler)
        return KeyedRequestWorker(self, spec, handler, self._route)

    def _route(self, request: KeyedRequest) -> None:
        self.service.router.accept(request)

    def forward_unknown(self, inbound: Inbound) -> bool:
        return self.service.router.forward_unknown(inbound)

    def _key(self, spec: OnSpec | RpcSpec) -> str:
        """Distinguish the decorators of one method that differ only in their keys."""
        name_of = super()._key
        index = (
            [each for each in self.behaviors.on if name_of(each) == name_of(spec)].index(spec)
            if isinstance(spec, OnSpec)
            else 0
        )
        return f"{name_of(spec)}#{index + 1}" if index else name_of(spec)

    def _willing(self) -> bool:
        return self.state == ("running" if self._has_run else "starting") and not self._quarantined

    async def _subscribe(self) -> None:
        kind = cast("Any", type(self.agent))
        if not hasattr(kind, "state"):
            raise DefinitionError(
                f"the entity {kind.__qualname__} has no state. Write `state = YourMessage` in its class."
            )
        keyed = [spec for spec in (*self.behaviors.on, *self.behaviors.rpc) if spec.key]
        if all(spec.type in (DeleteEntityKey, SkipEntityWork) for spec in keyed):
            raise DefinitionError(f'the entity {kind.__qualname__} has no keys. Add key="FIELD" to its @on or @rpc.')
        self._service = EntityService(self, self._node.streams, self._willing, kind.keep_receipts_s, self._node.drain_s)
        try:
            await self._service.start(kind.max_bytes, self._service_failed)
        except Unauthorized as error:
            remedy = (
                f"Declare it with `agentbus realm change DIR --entity {self.name}`, and enroll this node with "
                f"`--agent {self.name}` and its earlier options. To store the entity at a site, write "
                f"`--entity {self.name}=SITE`, because its home cannot be moved later. "
                "With sites, run the node at the entity's home. If the entity is already "
                "declared, check the enroller's log, because the realm may have no storage left for its bucket"
            )
            raise Unauthorized(f"this node may not run the entity {self.name!r}: {error}. {remedy}.") from error
        self._still_starting()
        self._node.routes.join(self._waits_subject, full_name(EntityWaits), self._service.cycles.receive)
        self._listening = True
        live = {spec.type for spec in self.behaviors.on if not spec.durable}
        for spec in self.behaviors.on:
            if spec.key not in (None, reminder_key) and spec.type not in live:
                self._warn_of_live_events(spec)
        await super()._subscribe()

    async def node_started(self) -> None:
        await self.service.activate()

    def _warn_of_live_events(self, spec: OnSpec) -> None:
        """Log once if a publisher has forgotten ``durable=True``."""

        def warn(*_: object) -> None:
            for subscription in subscriptions:
                subscription.unsubscribe()
            self.log.warning("an entity ignores live events", type=kind, remedy="publish them with durable=True")

        kind = full_name(spec.type)
        topic = expand_topic(spec.topic, node=self.node, agent=self.name)
        subscriptions = [
            self.port.bus.transport.subscribe(each, warn) for each in self._node.subjects.events(kind, topic)
        ]
        self._live_events += tuple(subscriptions)

    @property
    def _waits_subject(self) -> str:
        return self._node.subjects.event(full_name(EntityWaits))

    def _service_failed(self, error: BaseException) -> None:
        self._end_service()
        self._give_up(AgentStopped(f"the entity {self.name!r} cannot continue: {error!r}"), escalate=True)

    def _run(self) -> None:
        self._has_run = True
        super()._run()
        self.service.resume()

    async def accept(self, work: WorkKind, *, quarantined: bool) -> None:
        if self._service is not None and quarantined != self._quarantined:
            self._quarantined = quarantined
            if quarantined:  # Callers discard this copy's replies, so its handlers must not take effect.
                self._service.roll_back()
            else:
                self._service.rebalance()
        self._work = work
        if self._service is not None and (self._unfit or WorkKind.NAMED not in work):  # Another copy may do better.
            self._service.step_back()
            if self._unfit and self._service.router.leaving:
                work = WorkKind(0)
        await super().accept(work, quarantined=quarantined)

    async def give_way(self, unfit: bool, *, in_demand: bool) -> None:
        self._unfit = unfit
        await self.accept(self._work, quarantined=self._quarantined)

    def needs_new_instance(self, runs: Sequence[RunningHandler]) -> bool:
        long = (run for run in runs if run.kind == "durable" and run.own_s >= HUNG_S)
        return sum(run.handled_before == run.source.counters.handled for run in long) >= HUNG_KEYS

    def _lane_of(self, run: RunningHandler) -> Lane | None:
        return self.service.scheduler.tasks.lane_of(run.task)

    def is_blocked_by(self, run: RunningHandler) -> bool:
        lane = self._lane_of(run)
        worker = run.source
        if lane is None or lane.entry is None or not isinstance(worker, BehaviorWorker):
            return super().is_blocked_by(run)
        due = sum(each.due_s <= self.port.bus.clock_us() / 1e6 for each in lane.entry.reminders)
        waiting = len(lane.events) + due + len(lane.requests) + bool(lane.resume) - (run.kind == "durable")
        return waiting > 0 or len(worker.tasks) > worker.spec.concurrency

    async def was_cancelled(self, run: RunningHandler) -> bool:
        if (lane := self._lane_of(run)) is None:
            return await super().was_cancelled(run)
        return lane.history.attempts is not None and lane.history.attempts.cancelled

    async def prepare_cancel(self, run: RunningHandler, *, charged: bool) -> None:
        if not isinstance(run.source, KeyedEventWorker):
            self.service.scheduler.tasks.expect_cancellation([run.task])
            await super().prepare_cancel(run, charged=charged)
        else:
            self.service.scheduler.tasks.expect_healing(run.task, charged=charged)

    def restart(self, hung: Sequence[RunningHandler], must_wait: Callable[[], bool]) -> None:
        if self._service is not None:
            self._service.scheduler.tasks.expect_cancellation(run.task for run in hung)
        super().restart(hung, must_wait)

    def _interrupt(self) -> None:
        if self._service is not None:
            self._service.scheduler.tasks.expect_cancellation(self.tasks())
        super()._interrupt()

    def begin_stop(self) -> None:
        super().begin_stop()
        if self._service is not None:
            self._service.begin_stop()

    async def end(self) -> None:
        try:
            if self._service is not None:
                await self._service.stop()
        finally:
            self._end_service()
        await super().end()

    def abort(self) -> None:
        super().abort()
        self._end_service()

    def _end_service(self) -> None:
        if self._service is not None:
            self._service.abort()
        for subscription in self._live_events:
            subscription.unsubscribe()
        if self._listening:
            self._listening = False
            self._node.routes.leave(self._waits_subject, self.service.cycles.receive)

    def statistics(self) -> AgentStatistics:
        return replace(super().statistics(), entity=self._service and self._service.statistics())
