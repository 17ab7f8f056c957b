"""Holds the only partition of an agent with one key, for one term of its lease.

The lease has chosen this copy, so there are no heartbeats, and no request is forwarded. As in any entity, the
compare-and-set of each commit protects the state from a former holder.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import closing, suppress

from google.protobuf.message import DecodeError

from ..._concurrency._retry import retry
from ..._concurrency._tasks import cancel
from ..._support._storage_defaults import STORAGE_S
from ...agents._agent_and_node_views import AgentView
from ...agents._behavior_specs import EverySpec
from ...errors import AgentBusError, Busy, StorageFailed
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import NotStarted
from ...runtime._lifecycle._lifecycle_hooks import LAST_SAVE_S
from .._engine import TICK_S, MakeTransactions, PartitionEngine
from .._follower import PacedFollower
from .._handover import PartitionState
from .._machine import Lane, Partition
from .._model import ONE_KEY, TYPES_KEY, partition_of
from .._placement import CopyView
from .._releases._declaration import EntityRelease
from .._store import EntityStore, PartitionLost
from .._takeover import load_partitions
from .._workers import KeyedRequest
from ._borrowing import LaneLender
from ._timers import Timers

NUMBER = partition_of(ONE_KEY)


class _OnlyCopy(CopyView):
    """A view without other copies, which needs no heartbeat to stay current."""

    def is_current(self, now: float) -> bool:
        return True


class SingletonService(PartitionEngine):
    """The engine of one term. Before `start`, only `types` and `store` may be used.

    Args:
        on_exclusion: Called repeatedly while this copy lacks a type that a later release has recorded.
        on_loss: Called when another process has taken over the partition.
    """

    has_one_key = True

    def __init__(
        self,
        host: AgentView,
        store: EntityStore,
        release: EntityRelease,
        keep_receipts_s: float,
        make_transactions: MakeTransactions,
        on_exclusion: Callable[[], None],
        on_loss: Callable[[], None],
    ) -> None:
        super().__init__(host, store, release, _OnlyCopy(host.node, host.epoch), keep_receipts_s, make_transactions)
        self.store = store
        self._on_exclusion = on_exclusion
        self._on_loss = on_loss
        self._holder.is_only = True
        self._catching_up: asyncio.Task[None] | None = None
        self._caught_up_on = 0  # the node's connection at the start of that task
        self.lender = LaneLender(
            host, store, self._intake, self.scheduler, self.router, self.transactions, self._partition
        )
        self.timers = Timers(host, self.lender, self.transactions)

    def _partition(self) -> Partition:
        if (partition := self.held.get(NUMBER)) is None or not partition.active:
            raise NotStarted(f"{self._host.name!r} is moving to another node. Send the request again.")
        return partition

    # -- starting and stopping -------------------------------------------------------------------------------------

    async def start(self, timers: Sequence[EverySpec], on_failure: Callable[[BaseException], object]) -> None:
        """Take the partition after `RecordedTypes.check`. Raises `ReleaseRefused`, and the errors of the storage."""
        self._holder.types.extend(self.types.handled)
        try:
            async with asyncio.timeout(STORAGE_S):
                await retry(lambda: self._take(timers), PartitionLost, 0.01)  # A former holder may still be committing.
        except TimeoutError:
            cause = next(iter(self._store.errors.values()), "the storage has not answered")
            raise StorageFailed(
                f"{self._host.name!r} could not take over its state ({cause}). Check the broker with `agentbus doctor`."
            ) from None
        self._spawn(on_failure, self._tick, self._follow_types)

    async def _take(self, timers: Sequence[EverySpec]) -> None:
        await self.types.register()
        if self.types.missing:
            raise Busy(
                f"a later release of {self._host.name!r} has just started and is taking over. Upgrade this copy."
            )
        await self.types.cut_over()
        (partition,) = await load_partitions(self._host, self._store, [NUMBER], ())
        self.timers.continue_from(partition, timers)
        await self._hold([partition])

    async def pinned_lane(self) -> Lane:
        """Load the key's entry, and keep its lane open for the rest of the term."""
        partition = self._partition()
        lane = partition.lane(ONE_KEY)
        lane.pin()
        entry, chunks = await self._store.entries.complete_key(ONE_KEY)
        partition.set_entry_chunks(ONE_KEY, chunks)
        lane.set_entry(entry)
        return lane

    def refuse_waiting(self, why: str) -> None:
        """Refuse the requests that have not started. Running handlers continue, but do not wait for the backlog."""
        cancel(self._catching_up)
        for request in [each for worker in self.router.workers.values() for each in worker.open]:
            if request.handling is None:
                self._refuse(request, why)

    def _refuse(self, request: KeyedRequest, why: str) -> None:
        self.router.withdraw(request)
        request.worker.counters.dropped += 1
        request.worker.close(request, self._host.refusal(f"{self._host.name}.{request.worker.spec.name}: {why}"))

    async def stop(self) -> None:
        """Commit the finished handlers, and release the partition. No handler may be running."""
        if self.can_commit and (partition := self.held[NUMBER]).active and self._store.transport.connected:
            self.transactions.prepare_commit()
            for state in PartitionState.SURPLUS, PartitionState.DRAINING, PartitionState.RELEASING:
                partition.enter(state, self._now())
            self.scheduler.interrupt(partition)
            self._request_commit()
            with suppress(TimeoutError, AgentBusError):
                async with asyncio.timeout(LAST_SAVE_S):
                    await self._empty.wait()
                    await asyncio.gather(*self.transactions.publishing, return_exceptions=True)
        await self._close()

    def _drop(self, partition: Partition, error: Exception | None) -> None:
        was_serving = partition.active
        if was_serving:  # This cancels the borrowers, before the end of their commits wakes them.
            self._on_loss()
        super()._drop(partition, error)

    # -- running ---------------------------------------------------------------------------------------------------

    def resume(self) -> None:
        super().resume()
        self.router.retry_waiting(leaving=False)

    def rebalance(self) -> None:
        if self.types.missing:
            self._on_exclusion()
        if any(partition.dirty for partition in self.held.values()):
            self._request_commit()
        self.router.retry_waiting(leaving=False)

    async def _tick(self) -> None:
        while True:
            await asyncio.sleep(TICK_S)
            self._renew()
            self.router.expire()
            self.cycles.check()
            self.rebalance()

    async def _follow_types(self) -> None:
        bucket = self._store.bucket
        after = 0
        with closing(PacedFollower(self._store.transport, bucket.name, [bucket.subject(TYPES_KEY)])) as reader:
            while True:
                for message in await self._store.persist(lambda after=after: reader.read(after, 1)):
                    after = message.sequence
                    with suppress(DecodeError):
                        self.types.receive(message.body, message.sequence)
                    self.rebalance()

    def is_awaited_by_handler(self, inbound: Inbound) -> bool:
        """Return whether the running handler is waiting for this request, directly or through one other agent.

        `CycleDetector` finds longer cycles among agents with transactions.
        """
        lane = (partition := self.held.get(NUMBER)) and partition.lanes.get(ONE_KEY)
        transaction = self.transactions.running.get(lane) if lane else None
        if transaction is None or not transaction.calls:
            return False
        host = self._host
        cause = inbound.frame.cause(0)
        if (inbound.frame.source, inbound.frame.epoch) == (host.name, host.epoch):
            return bool(cause.calling_key) and cause.message == transaction.handler_id
        number = cause.message.removeprefix(f"{host.name}:{host.epoch}:")
        is_open_call = number.isdecimal() and int(number) in host.port.bus.calls.open
        return is_open_call and cause.first == transaction.inbound.caused(0).first

    async def caught_up(self) -> None:
        """Wait until the events that were stored before this term, or before the last reconnect, are committed."""
        if self._catching_up is None or self._caught_up_on != self._host.connections:
            self._caught_up_on = self._host.connections
            self._catching_up = self._tasks.spawn(self._catch_up(), f"{self._host.name}: catch up", expected=Exception)
        task = self._catching_up
        if not task.done():
            await asyncio.wait([task])
        if task.cancelled() or task.exception():
            self._catching_up = None
            raise Busy(f"{self._host.name!r} is stopping before it has handled its backlog. Send the request again.")

    async def _catch_up(self) -> None:
        loan = self.lender.loan_without_message()
        async with self.lender.borrowed(loan) as lane:
            lane.remove_request(loan)
            await self.transactions.committed(lane)

    async def _confirm(self) -> None:
        if self._is_out_of_touch() and self._catching_up is not None and self._catching_up.done():
            self._catching_up = None  # A backlog has built up during the stall.
        await super()._confirm()
        # While its last handler runs, an excluded copy must not read past the events of the later release.
        while self.types.missing and self._host.state == "restarting":  # noqa: ASYNC110
            await asyncio.sleep(TICK_S)
