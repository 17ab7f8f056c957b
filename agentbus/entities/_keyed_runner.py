"""Ties a `PartitionEngine` to the workers, the supervision and the healing of its agent."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import replace

from ..agents._behavior_specs import OnSpec, RpcSpec
from ..agents._middleware import Handler, Middleware, has_custom
from ..messaging._encoding._serialization import full_name
from ..observability._counters import AgentStatistics
from ..runtime._behaviors._behavior_worker import BehaviorWorker
from ..runtime._behaviors._running_handlers import RunningHandler
from ..runtime._lifecycle._agent_runner import AgentRunner
from ._codec import EntityWaits, SkipEntityWork
from ._engine import PartitionEngine
from ._machine import Lane
from ._reads import refusing_changes
from ._undoing import noting_reply, rolling_back
from ._workers import KeyedEventWorker, KeyedRequest, KeyedRequestWorker

HUNG_KEYS = 3
HUNG_S = 5.0
"""If this many keys wait this long, and their behaviors no longer succeed, the instance is broken and not a key."""


class KeyedRunner[E: PartitionEngine](AgentRunner):
    """The base of the runners whose handlers are transactions."""

    _service: E | None = None
    _listening = False

    @property
    def service(self) -> E:
        """The service, which exists before the first message arrives."""
        assert self._service is not None
        return self._service

    @abstractmethod
    def _route(self, request: KeyedRequest) -> None:
        """Pass an accepted request to the service."""

    def middleware_of(self, spec: OnSpec | RpcSpec) -> tuple[Middleware, ...]:
        middleware = super().middleware_of(spec)
        if isinstance(spec, RpcSpec) and rolling_back in middleware and has_custom(middleware):
            return (*middleware[:-1], noting_reply, rolling_back)
        return middleware

    def _worker(self, spec: OnSpec | RpcSpec, handler: Handler) -> BehaviorWorker:
        if spec.key is None or rolling_back not in spec.middleware:
            return super()._worker(spec, handler)
        if isinstance(spec, OnSpec):
            return KeyedEventWorker(self, spec, handler)
        if spec.read_only and spec.type is not SkipEntityWork:  # Middleware must not fail a skip that has happened.
            handler = refusing_changes(handler)
        return KeyedRequestWorker(self, spec, handler, self._route)

    def _key(self, spec: OnSpec | RpcSpec) -> str:
        """Distinguish the decorators of one method that differ only in their keys."""
        name_of = super()._key
        index = (
            [each for each in self.behaviors.on if name_of(each) == name_of(spec)].index(spec)
            if isinstance(spec, OnSpec)
            else 0
        )
        return f"{name_of(spec)}#{index + 1}" if index else name_of(spec)

    def _listen(self) -> None:
        """Subscribe to the waits of other agents."""
        self._node.routes.join(self._waits_subject, full_name(EntityWaits), self.service.cycles.receive)
        self._listening = True

    @property
    def _waits_subject(self) -> str:
        return self._node.subjects.event(full_name(EntityWaits))

    def needs_new_instance(self, runs: Sequence[RunningHandler]) -> bool:
        long = (run for run in runs if run.kind == "durable" and run.own_s >= HUNG_S)
        return sum(run.handled_before == run.source.counters.handled for run in long) >= HUNG_KEYS

    def _lane_of(self, run: RunningHandler) -> Lane | None:
        return self._service and self._service.scheduler.tasks.lane_of(run.task)

    def is_blocked_by(self, run: RunningHandler) -> bool:
        lane = self._lane_of(run)
        worker = run.source
        if lane is None or lane.entry is None:
            return super().is_blocked_by(run)
        due = sum(each.due_s <= self.port.bus.clock_us() / 1e6 for each in lane.entry.reminders)
        waiting = len(lane.events) + due + len(lane.requests) + bool(lane.resume) - (run.kind == "durable")
        return waiting > 0 or (isinstance(worker, BehaviorWorker) and len(worker.tasks) > worker.spec.concurrency)

    async def was_cancelled(self, run: RunningHandler) -> bool:
        if run.kind != "durable" or (lane := self._lane_of(run)) is None:
            return await super().was_cancelled(run)
        return lane.history.attempts is not None and lane.history.attempts.cancelled

    async def prepare_cancel(self, run: RunningHandler, *, charged: bool) -> None:
        if self._service is None:
            await super().prepare_cancel(run, charged=charged)
        elif not isinstance(run.source, KeyedEventWorker):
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

    def _end_service(self) -> None:
        if self._service is not None:
            self._service.abort()
        if self._listening:
            self._listening = False
            self._node.routes.leave(self._waits_subject, self.service.cycles.receive)

    def statistics(self) -> AgentStatistics:
        return replace(super().statistics(), entity=self._service and self._service.statistics())
