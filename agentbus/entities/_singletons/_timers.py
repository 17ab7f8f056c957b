"""Runs each tick of an `@every` method as a transaction, and stores its progress in the partition's record.

A tick keeps its id, and therefore its idempotency key, until it has committed. If it fails, the next tick is its retry,
so a device that is offline blocks no other work. If a crash or a stop interrupts it, the next holder runs it at once.
The timer starts a tick with a new id after `MAX_DELIVER` bugs or crashes, or if a retry makes different calls than the
previous attempt.

When a tick is due, it queues behind the events that are already stored. After a long wait, such as after an outage, the
state is out of date. The tick could then cancel an order whose payment is queued behind it. The tick therefore queues
again for as long as the waits get shorter.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from math import inf

from google.protobuf.empty_pb2 import Empty

from ..._support._failure_classification import classify
from ...agents._agent_and_node_views import AgentView
from ...agents._behavior_specs import MAX_DELIVER, EverySpec
from ...agents._handler_context import Context
from ...agents._middleware import Handler
from ...agents._repetition._stop_errors import stop_of
from ...agents._repetition._stored_records import StoredRecords
from ...errors import AgentBusError
from .._changes import Transaction
from .._machine import Lane, Partition
from .._model import Tick
from .._transactions import Transactions
from ._borrowing import LaneLender, Loan, run_handler

SHORT_S = 1.0
"""A tick with at most this period is not recorded before it runs, because the next holder ticks soon in any case."""
STALE_S = 0.5
"""If a tick has waited longer than this, it queues again behind the events that have arrived in the meantime."""
SHRINK = 0.95
MAX_SETBACKS = 1
"""How many waits may exceed `SHRINK` times the wait before, as in a burst. An overload must not stop the timers."""


class Timers:
    """The timers of one term."""

    def __init__(self, host: AgentView, lender: LaneLender, transactions: Transactions) -> None:
        self._host = host
        self._lender = lender
        self._transactions = transactions
        self._ticks: dict[str, Tick] = {}
        self._fresh: set[str] = set()  # the ids that no attempt has used

    def _now_s(self) -> float:
        return self._host.port.bus.clock_us() / 1e6

    def _new_tick(self, began_s: float) -> Tick:
        tick = Tick(f"{self._host.epoch}:{self._host.port.bus.take_numbers(1)}", began_s)
        self._fresh.add(tick.id)
        return tick

    def continue_from(self, partition: Partition, timers: Sequence[EverySpec]) -> None:
        """Set the ticks of this release's timers in a partition, before this copy takes the partition."""
        self._ticks = {each.name: self._continued(partition.ticks, each.name) for each in timers}
        partition.set_ticks(dict(self._ticks))

    def _continued(self, stored: Mapping[str, Tick], name: str) -> Tick:
        now_s = self._now_s()
        if (tick := stored.get(name)) is None:
            return self._new_tick(now_s)
        tick = tick._replace(began_s=min(now_s, tick.began_s))  # A time in the future comes from a wrong clock.
        if tick.running and tick.attempts >= MAX_DELIVER:
            self._host.log.error(
                "a tick was interrupted too often, so the timer waits for its next period",
                behavior=name,
                attempts=tick.attempts,
                remedy="check whether the method crashes its process, or runs for longer than --drain",
            )
            return self._new_tick(tick.began_s)
        return tick

    def was_interrupted(self, name: str) -> bool:
        """Return whether an earlier term has ended during a timer's current tick."""
        return name in self._ticks and self._ticks[name].running

    def elapsed_s(self, spec: EverySpec) -> float:
        """Return how much of a timer's current period has passed."""
        tick = self._ticks[spec.name]
        if tick.running:
            return spec.period_s
        return 0.0 if spec.period_s <= SHORT_S or spec.immediately else max(0.0, self._now_s() - tick.began_s)

    async def wait_for_turn(
        self, spec: EverySpec, allowed: Callable[[], Awaitable[None]]
    ) -> Callable[[Handler, Context], Awaitable[None]]:
        """Borrow the lane for a tick, and return the function that runs the tick. It must be awaited at once."""
        now = self._host.port.bus.loop.time
        limit_s = inf
        setbacks = 0
        while True:
            queued_s = now()
            loan = self._lender.loan_without_message(spec.name, self._ticks[spec.name].id.encode())
            lane = await self._lender.acquire(loan)
            try:
                await self._record_start(spec, lane)
                await allowed()  # The node may have lost its connection during the wait.
            except BaseException:
                self._lender.release(loan)
                raise
            waited_s = now() - queued_s
            setbacks += waited_s >= limit_s
            if waited_s < STALE_S or setbacks > MAX_SETBACKS or not self._lender.is_behind_log(lane):
                return partial(self._run, spec, lane, loan)
            limit_s = SHRINK * waited_s
            self._lender.release(loan)

    async def _record_start(self, spec: EverySpec, lane: Lane) -> None:
        if spec.period_s > SHORT_S:
            tick = self._ticks[spec.name]
            started = Tick(tick.id, self._now_s(), tick.attempts + 1, running=True)
            await self._lender.record_tick(lane, spec.name, started)

    async def _run(self, spec: EverySpec, lane: Lane, loan: Loan, handler: Handler, ctx: Context) -> None:
        tick = self._ticks[spec.name]._replace(began_s=self._now_s(), running=False)
        try:
            transaction = self._begin(lane, loan, tick)
            before = transaction.entry
            transaction.tick = spec.name, self._new_tick(tick.began_s)
            try:
                await run_handler(self._host, partial(handler, Empty()), transaction, ctx)
                transaction.prepare()
                if spec.period_s <= SHORT_S and not transaction.has_ids and not transaction.has_changed(before):
                    self._fresh.discard(transaction.tick[1].id)
                    return
                await self._lender.apply(lane, transaction)
            except Exception as error:
                self._failed(spec, lane, transaction, tick, error)
                raise
            self._finished(lane, transaction, tick)
        finally:
            self._lender.release(loan)
        await self._transactions.committed(lane)

    def _begin(self, lane: Lane, loan: Loan, tick: Tick) -> Transaction:
        transaction = self._lender.begin(lane, loan)
        transaction.handler_id = ""
        transaction.record_scope = scope = self._transactions.call_records.events
        if tick.id not in self._fresh:
            transaction.records = StoredRecords(self._host.port, scope, transaction.ids.origin)
        return transaction

    def _failed(self, spec: EverySpec, lane: Lane, transaction: Transaction, tick: Tick, error: Exception) -> None:
        assert transaction.tick is not None
        attempts = tick.attempts + (not classify(error).wait_out)
        if transaction.is_saved or attempts >= MAX_DELIVER or stop_of(error):
            lane.add_outcome(tick=transaction.tick)
            self._finished(lane, transaction, tick)
        else:
            self._fresh.discard(transaction.tick[1].id)
            if transaction.has_ids:
                self._fresh.discard(tick.id)
            self._ticks[spec.name] = tick._replace(attempts=attempts)
            lane.add_outcome(tick=(spec.name, self._ticks[spec.name]))
        self._transactions.request_commit()

    def _finished(self, lane: Lane, transaction: Transaction, tick: Tick) -> None:
        assert transaction.tick is not None
        self._fresh.discard(tick.id)
        self._ticks.update([transaction.tick])
        if transaction.records is not None:
            lane.add_outcome(then=partial(self._transactions.call_records.remove, transaction.records))


class TimerTurns:
    """Splits each tick into the two calls of a `PeriodicTask`, so that the tick excludes the wait for the lane."""

    def __init__(
        self, timers: Timers, spec: EverySpec, handler: Handler, allowed: Callable[[], Awaitable[None]]
    ) -> None:
        self._timers = timers
        self._spec = spec
        self._handler = handler
        self._allowed = allowed
        self._turn: Callable[[Handler, Context], Awaitable[None]] | AgentBusError | None = None

    async def wait(self) -> None:
        """Wait until the next tick may start."""
        await self._allowed()
        try:
            self._turn = await self._timers.wait_for_turn(self._spec, self._allowed)
        except AgentBusError as error:  # The bucket is full, for example.
            self._turn = error

    async def run(self, ctx: Context) -> None:
        """Run the tick that `wait` has prepared."""
        assert self._turn is not None
        if isinstance(self._turn, AgentBusError):
            raise self._turn
        await self._turn(self._handler, ctx)
