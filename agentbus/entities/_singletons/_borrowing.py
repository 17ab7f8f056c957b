"""Runs a job, a live event or a timer as a transaction, although such work has its own task.

The work keeps its ordinary worker, which provides the bidding, the approvals and the mailbox. The worker's task queues
in the key's lane, as a request does. At the front of the queue, the task borrows the lane and runs the handler itself.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import Message

from ...agents._agent_and_node_views import AgentView
from ...agents._behavior_specs import RpcSpec
from ...agents._context_ids import may_be_repetition
from ...agents._handler_context import Context
from ...agents._middleware import Handler
from ...agents._repetition._stored_records import StoredRecords
from ...messaging._durable._records._scope import REQUESTS
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import Frame, serialize
from ...messaging._ports._port_replies import report_effect
from ...messaging._requests._sent_call import ReplyEffect
from ...observability._log_fields import HANDLED
from ...runtime._behaviors._mailbox import part
from ...runtime._behaviors._running_handlers import RunningHandlers
from ...runtime._requests._deadline_pause import deadline_paused
from .._changes import Transaction
from .._intake import LogIntake
from .._log_poll import POLL_S
from .._machine import Lane, Partition
from .._model import ONE_KEY, Tick
from .._routing import RequestRouter
from .._scheduler import Scheduler
from .._store import EntityStore
from .._transactions import Transactions
from .._workers import BorrowedLane, KeyedRequest, KeyedRequestWorker

# pyright: reportPrivateUsage=false

Call = Callable[[Context], Awaitable[Message | None]]


@dataclass(slots=True, eq=False, kw_only=True)
class Loan(BorrowedLane):
    """One use of the lane.

    Attributes:
        call, expected, outer: For a request, the handler, the type of its reply, and the context from its worker.
        result: What the caller receives, once `ended` is set.
    """

    forwarded: bool = True  # No other copy may take it.
    call: Call | None = None
    expected: type[Message] = Empty
    outer: Context | None = None
    result: Message | Exception | None = None
    task: asyncio.Task[object] | None = None
    ended: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def reply_type(self) -> type[Message]:
        return self.expected


class _LoanWorker(KeyedRequestWorker):
    """Stands in for the worker of all loans, and passes each result to the borrowing task instead of sending it."""

    def __init__(self, host: AgentView) -> None:
        spec = RpcSpec(name="borrowed", type=Empty, reply=Empty, key=str)
        super().__init__(host, spec, next(iter(host.workers.values())).handler, lambda _: None)

    def close(
        self,
        request: KeyedRequest,
        reply: Message | Exception | None = None,
        effect: ReplyEffect = ReplyEffect.POSSIBLE,
    ) -> None:
        assert isinstance(request, Loan)
        if reply is not None and effect is not ReplyEffect.POSSIBLE:
            report_effect(self.port, request.inbound, 0, effect)
        request.result = reply
        request.ended.set()
        request.wake.set()

    async def execute(
        self,
        request: KeyedRequest,
        transaction: Transaction,
        holds_key: Callable[[], bool],
        was_cancelled: Callable[[asyncio.Task[None]], bool],
    ) -> Message | Exception | None:
        assert isinstance(request, Loan)
        assert request.call is not None
        assert request.outer is not None
        inbound = request.inbound
        if inbound.engagement is not None and inbound.job_seat is not None:  # Another agent may replace this winner.
            ids = request.outer._key_source()
            earlier = StoredRecords(self.port, REQUESTS, ids.origin) if may_be_repetition(inbound, 0) else None
            transaction.adopt_ids(ids, REQUESTS, earlier)
        try:
            reply = await run_handler(self.host, request.call, transaction, request.outer)
            if not isinstance(reply, request.expected):
                raise TypeError(f"the handler returned a {type(reply).__name__}. Return a {request.expected.__name__}.")
            transaction.prepare()
        except Exception as error:
            return error
        return request.expected.FromString(serialize(reply))  # The handler may reuse the object before the commit.


async def run_handler(host: AgentView, call: Call, transaction: Transaction, outer: Context) -> Message | None:
    """Call a handler with the context of a transaction, in place of the context `outer`."""
    assert transaction.context_type is not None
    ctx = transaction.context_type(host, outer._inbound and transaction.inbound, (1, False), transaction)
    if moved_s := getattr(outer, "_moved_deadline_s", 0.0):
        ctx._moved_deadline_s = moved_s
    token = HANDLED.set(ctx)
    try:
        reply = await call(ctx)
    except Exception as error:
        if _was_interrupted(host):
            raise asyncio.CancelledError from error
        raise
    finally:
        if HANDLED.get(None) is ctx:  # The garbage collector closes an abandoned handler in another context.
            HANDLED.reset(token)
    if _was_interrupted(host):  # The handler has swallowed the cancellation, and may have done only part of its work.
        raise asyncio.CancelledError
    return reply


def _was_interrupted(host: AgentView) -> bool:
    task = asyncio.current_task()
    return not host.running and task is not None and task.cancelling() > 0


class LaneLender:
    """Lets one task at a time borrow the lane, during one term of the lease.

    Args:
        partition: Returns the partition, or raises an error if it is no longer held.
    """

    def __init__(
        self,
        host: AgentView,
        store: EntityStore,
        intake: LogIntake,
        scheduler: Scheduler,
        router: RequestRouter,
        transactions: Transactions,
        partition: Callable[[], Partition],
    ) -> None:
        self._host = host
        self._store = store
        self._intake = intake
        self._scheduler = scheduler
        self._router = router
        self._transactions = transactions
        self._partition = partition
        self._worker = _LoanWorker(host)
        self._lane: Lane | None = None
        self._handlers = host.port.bus.shared(RunningHandlers)
        transactions.add_worker(self._worker)

    def loan_without_message(self, subject: str = "", payload: bytes = b"") -> Loan:
        """Return a loan whose ids depend only on the arguments."""
        frame = Frame("", self._host.name, 0, 0, 0, 0, [payload])
        return Loan(self._worker, Inbound(frame, subject, "", self._host.port.bus.loop.time()), ONE_KEY)

    def _loan_for(self, ctx: Context) -> Loan:
        inbound = ctx._inbound
        assert inbound is not None
        if len(inbound.frame.payloads) > 1:
            inbound = part(inbound, range(ctx._index, ctx._index + 1))
        return Loan(self._worker, inbound, ONE_KEY)

    async def acquire(self, loan: Loan, *, confirmed: bool = True) -> Lane:
        """Wait for the earlier work. With `confirmed`, also wait for all events stored so far, which costs a read."""
        partition = self._partition()
        loan.task = asyncio.current_task()
        self._handlers.queued.add(loan.task)
        try:
            (self._intake.order if confirmed else self._intake.order_unconfirmed)(loan, partition)
            await loan.wake.wait()
        except BaseException:
            self.release(loan)
            raise
        finally:
            self._handlers.queued.discard(loan.task)
        if not loan.is_lent:
            assert isinstance(loan.result, Exception)
            raise loan.result
        self._handlers.exclusive.add(loan.task)
        self._lane = partition.lanes[ONE_KEY]
        return self._lane

    def lane_of(self, task: asyncio.Task[None]) -> Lane | None:
        """Return the lane if a task has borrowed it."""
        return self._lane if task in self._handlers.exclusive else None

    def is_behind_log(self, lane: Lane) -> bool:
        """Return whether events are queued behind the borrower, or may be because the log was not read recently."""
        end = self._intake.end
        return bool(lane.first) or lane.partition.position < end.newest or self._intake.time_s - end.time_s > 2 * POLL_S

    def release(self, loan: Loan) -> None:
        """Release the lane, or leave its queue if the loan is still waiting."""
        self._router.withdraw(loan)
        if loan.is_lent:
            loan.is_lent = False
            self._handlers.exclusive.discard(loan.task)
            self._scheduler.tasks.take_back(ONE_KEY)

    @asynccontextmanager
    async def borrowed(self, loan: Loan, *, confirmed: bool = True) -> AsyncGenerator[Lane]:
        """Hold the lane during the block."""
        lane = await self.acquire(loan, confirmed=confirmed)
        try:
            yield lane
        finally:
            self.release(loan)

    async def answer(self, handler: Handler, reply_type: type[Message], message: Message, ctx: Context) -> Message:
        """Handle a request or a job, and return its reply after the commit."""
        loan = self._loan_for(ctx)
        loan.call = lambda inner: handler(message, inner)
        loan.expected = reply_type
        loan.outer = ctx
        with deadline_paused(ctx):
            lane = await self.acquire(loan)
        try:
            await self._scheduler.requests.answer(lane, loan)
        finally:
            self.release(loan)
        await loan.ended.wait()
        if loan.result is None:  # The partition is lost, so the term is ending.
            raise asyncio.CancelledError
        if isinstance(loan.result, Exception):
            raise loan.result
        return loan.result

    async def hear(self, handler: Handler, message: Message, ctx: Context) -> None:
        """Handle a live event. The next event does not have to wait for the commit."""
        loan = self._loan_for(ctx)
        async with self.borrowed(loan, confirmed=False) as lane:
            transaction = self.begin(lane, loan)
            before = transaction.entry
            await run_handler(self._host, lambda inner: handler(message, inner), transaction, ctx)
            transaction.prepare()
            if transaction.has_changed(before):
                await self.apply(lane, transaction)

    def begin(self, lane: Lane, loan: Loan) -> Transaction:
        """Start a transaction for work that has no reply. Raises `ConversionFailed`."""
        assert lane.entry is not None
        lane.remove_request(loan)
        entry = self._transactions.current(ONE_KEY, lane.entry)
        return self._transactions.begin(lane, entry, loan.inbound, max(lane.time_s, loan.time_s))

    async def apply(self, lane: Lane, transaction: Transaction) -> None:
        """Queue the result of `begin` for a commit. Raises `StorageFull`."""
        if not await self._transactions.settle(lane, transaction):
            raise self._store.full_error()
        self._transactions.apply(lane, 0, transaction)

    async def record_tick(self, lane: Lane, name: str, tick: Tick) -> None:
        """Commit the run of a timer, and all earlier outcomes."""
        lane.add_outcome(tick=(name, tick))
        await self._transactions.committed(lane)
