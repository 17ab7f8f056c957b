"""Runs a `SingletonService` during each term of a lease.

A term is the period in which one copy holds the lease. The copy takes the partition before the start hooks, and
releases it after the stop hooks. The term ends if the copy loses the partition or the lease.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, cast

from google.protobuf.message import Message

from ..._support._storage_defaults import is_default
from ...agents._agent import has_checkpoints, is_singleton
from ...agents._behavior_specs import EverySpec, OnSpec, RpcSpec
from ...agents._handler_context import Context
from ...agents._middleware import Handler
from ...agents._recorded_handlers import recorded
from ...errors import ConfigurationError, DefinitionError, Refused
from ...messaging._encoding._serialization import IN_CYCLE, NotStarted
from ...observability._counters import Counters
from ...observability._log_fields import HANDLED
from ...runtime._behaviors._background_tasks import PeriodicTask
from ...runtime._behaviors._mistake_warnings import is_built_in
from ...runtime._behaviors._running_handlers import RunningHandler
from ...runtime._lifecycle._singleton_runner import SingletonRunner
from ...storage.leases._leader_election import BUCKET, BUCKET_BYTES
from .._engine import MakeTransactions
from .._keyed_runner import KeyedRunner
from .._machine import Lane
from .._model import ONE_KEY
from .._release_options import release_of
from .._releases._declaration import EntityRelease
from .._store import EntityStore
from .._transactions import Transactions
from .._undoing import rolling_back
from .._workers import KeyedRequest, event_workers
from ._context import SingletonContext
from ._import import CheckpointImport
from ._other_states import (
    keyed_entity_marker,
    keyed_entity_refusal,
    other_bucket_refusal,
    other_kind_refusal,
    shared_name_refusal,
)
from ._service import SingletonService
from ._standby import StandbyRelease
from ._stored_state import AgentRecords, StoredState
from ._timers import TimerTurns


class _SingletonTransactions(Transactions):
    context_type = SingletonContext


class SingletonEntityRunner(KeyedRunner[SingletonService], SingletonRunner):
    """Runs an `Entity` with ``singleton = True``. It is also the base of `CheckpointRunner`."""

    _next_service: SingletonService | None = None  # the result of `_check_release`, until a term starts it
    _has_started = False  # whether the node has started

    # -- the release -----------------------------------------------------------------------------------------------

    def _release(self) -> EntityRelease:
        if not hasattr(type(self.agent), "state"):
            name = type(self.agent).__qualname__
            raise DefinitionError(f"the entity {name} has no state. Write `state = YourMessage` in its class.")
        return release_of(self.agent, event_workers(self))

    def _make_transactions(self) -> MakeTransactions:
        return _SingletonTransactions

    async def _open_store(self) -> EntityStore:
        max_bytes = cast("Any", type(self.agent)).max_bytes
        store = EntityStore(self, self._node.streams, BUCKET)
        await store.open(BUCKET_BYTES if is_default(max_bytes) else max_bytes, self._node.streams.replicas)
        return store

    async def _check_state(self, service: SingletonService, *, has_lease: bool) -> None:
        """Raise `ReleaseRefused` unless this release can continue with what is stored."""
        store = service.store
        state = StoredState(store.whole_bucket, self.name)
        records, marker = await asyncio.gather(state.records(), keyed_entity_marker(self, store))
        if records.has_run or not has_lease:
            version = await self._stored_version(store, records)
            saved = None
        else:
            saved = await state.from_slots(records)
            version = saved.head.version if saved else 0
        service.types.refuse(await keyed_entity_refusal(self, store, records, marker, version))
        service.types.refuse(other_kind_refusal(self, self._release(), records, version))
        if not records.has_run:
            service.types.refuse(await other_bucket_refusal(self, store))
        await self._check_version(service, version, may_try=records.has_run and not has_lease)
        if has_lease and not records.has_run and (saved or has_checkpoints(self.agent)):
            if not is_singleton(self.agent):
                service.types.refuse(await shared_name_refusal(self, store))
            await CheckpointImport(self, store, records, saved).run(state)
            records = await state.records()
        await service.types.check()
        if has_lease:
            await state.clear_slots(records)

    async def _stored_version(self, store: EntityStore, records: AgentRecords) -> int:
        if records.has_run:
            return await store.entries.version_of(ONE_KEY)
        return next((head.version for _, head in records.heads), 0)

    async def _check_version(self, service: SingletonService, version: int, *, may_try: bool) -> None:
        """Raise `ReleaseRefused` unless the class can use a state of this version.

        For an entity, the record of types performs this check.

        Args:
            may_try: Whether to dry-run the conversion, because another copy may be running.
        """

    async def _check_release(self, *, has_lease: bool) -> bool:
        keep_receipts_s = cast("Any", type(self.agent)).keep_receipts_s
        release = self._release()
        store = await self._open_store()
        if not self._has_started:
            await store.check_marker()
        service = SingletonService(
            self, store, release, keep_receipts_s, self._make_transactions(), self._step_down, self._lose_state
        )
        await self._check_state(service, has_lease=has_lease)
        self._next_service = service
        if not self._has_started:
            await self._standby_release().refuse_beside_incompatible_holder()
        return not service.types.missing

    def _standby_release(self) -> StandbyRelease:
        assert self._next_service is not None
        return StandbyRelease(self, self._next_service.store, self._next_service.types)

    async def _wait_for_release(self) -> None:
        await self._standby_release().wait_until_types_fit(self._offer_to_stand_by)

    async def node_started(self) -> None:
        if self._next_service is not None:
            await self._standby_release().record_new_events(self._node.drain_s)
        elif self._service is not None:
            await self._service.types.save_early_events()
        self._has_started = True

    def _step_down(self) -> None:
        """Give up the lease, so that a later release can take over. Running handlers get the node's drain time."""
        now = self.port.bus.loop.time
        deadline_s = now() + self._node.drain_s
        self.restart((), lambda: now() < deadline_s)

    def _lose_state(self) -> None:
        self._end_term("another process has taken over its state")

    # -- a term ----------------------------------------------------------------------------------------------------

    async def _begin_term(self) -> None:
        self._service = self._next_service
        self._next_service = None
        timers = [spec for spec in self.behaviors.every if not is_built_in(self, spec)]
        await self.service.start(timers, self.task_failed)

    async def _begin_work(self, subscribe: Callable[[], Awaitable[None]]) -> None:
        self._listen()
        await subscribe()

    def _run(self) -> None:
        super()._run()
        self.service.resume()
        if not self.service.held:
            self._lose_state()

    def _gate_changed(self) -> None:
        super()._gate_changed()
        if self._service is not None:
            self._service.resume()

    def refuse_waiting(self, why: str = "its agent is stopping") -> None:
        super().refuse_waiting(why)
        if self._service is not None:
            self._service.refuse_waiting(why)

    def drop_waiting(self) -> None:
        super().drop_waiting()
        if self._service is not None and not self.running:
            self._service.refuse_waiting("its agent is stopping")

    async def end(self) -> None:
        if self._service is not None:
            self._service.scheduler.tasks.expect_cancellation(self.tasks())
        await super().end()

    async def _end_work(self) -> None:
        try:
            if self._service is not None:
                await self._service.stop()
        finally:
            self._end_service()
        self._service = None

    def abort(self) -> None:
        super().abort()
        self._end_service()

    # -- healing ---------------------------------------------------------------------------------------------------

    def needs_new_instance(self, runs: Sequence[RunningHandler]) -> bool:
        return True  # No other key can show that the instance still works.

    def is_blocked_by(self, run: RunningHandler) -> bool:
        return run.source.holds_up_work or super().is_blocked_by(run)  # A borrower's worker has its own mailbox.

    async def was_cancelled(self, run: RunningHandler) -> bool:
        if run.kind == "timer" and self._service is not None:
            return self._service.timers.was_interrupted(run.behavior)
        return await super().was_cancelled(run)

    def _lane_of(self, run: RunningHandler) -> Lane | None:
        return super()._lane_of(run) or (self._service and self._service.lender.lane_of(run.task))

    # -- work ------------------------------------------------------------------------------------------------------

    def _route(self, request: KeyedRequest) -> None:
        worker = request.worker
        what = f"{self.name}.{worker.spec.name}"
        if self._service is None or worker.reserved_for is not None or not (self.running or self.state == "starting"):
            worker.counters.dropped += 1
            worker.close(request, NotStarted(f"{what}: its agent is stopping"))
        elif self.gate is not None and self.gate.refusal:
            worker.counters.dropped += 1
            worker.close(request, self.refusal(f"{what}: {self.gate.refusal}"))
        elif not request.bypasses_lane and self._service.is_awaited_by_handler(request.inbound):
            worker.counters.refused += 1
            worker.close(request, _cycle_error(what))
        else:
            self._service.router.accept(request)

    def _in_transaction(self, handler: Handler, *, reader: str = "") -> Handler:
        """Wrap a handler that receives the context of a transaction. `reader` is its name if it is read-only."""
        return handler

    def guarded(self, handler: Handler, spec: OnSpec | RpcSpec) -> Handler:
        if rolling_back not in spec.middleware:
            return super().guarded(handler, spec)
        reader = spec.name if isinstance(spec, RpcSpec) and spec.read_only and spec.key else ""
        handler = super().guarded(self._in_transaction(handler, reader=reader), spec)
        if spec.key is not None:
            return handler

        def borrow(message: Message, ctx: Context) -> Awaitable[Message | None]:
            if isinstance(spec, RpcSpec):
                return self.service.lender.answer(handler, spec.reply, message, ctx)
            return self.service.lender.hear(handler, message, ctx)

        return borrow

    def _ticker(
        self, spec: EverySpec, act: Callable[[Context], Awaitable[None]], elapsed_s: float = 0.0
    ) -> PeriodicTask:
        counters = self.ticks.setdefault(spec.name, Counters())
        if is_built_in(self, spec):
            return PeriodicTask(self, spec, act, counters, self._lease.wait_until_confirmed)
        timers = self.service.timers
        handler = self._in_transaction(recorded(rolling_back(lambda _, ctx: act(ctx))))
        turns = TimerTurns(timers, spec, handler, self._lease.wait_until_confirmed)
        return PeriodicTask(self, spec, turns.run, counters, turns.wait, timers.elapsed_s(spec))

    async def caught_up(self) -> None:
        if self._service is None or not self.running:
            raise ConfigurationError(
                "ctx.caught_up() cannot wait in a hook, because the durable events are handled only while the agent "
                "runs. Call it in a request handler."
            )
        inbound = getattr(HANDLED.get(None), "_inbound", None)
        # The backlog cannot move past a handler that waits for the caller.
        if inbound is None or not self._service.is_awaited_by_handler(inbound):
            await self._service.caught_up()


def _cycle_error(what: str) -> Refused:
    error = Refused(
        f"a cycle of requests: {what} cannot start before the running handler ends, and that handler waits for this "
        "request. Replace one of the requests with a durable event, or add read_only=True if the method only reads."
    )
    setattr(error, IN_CYCLE, True)
    return error
