"""Lets a durable turn wait for a person, a session, a service or a due time, and decides when to park it.

A replay repeats the code outside of steps, so a few turns wait in their handlers. Any further turn is *parked* as soon
as all of its open work waits. Its handler is cancelled as in a graceful stop, and is replayed after a wake-up.
`_parked_turns` stores the waits, and delivers the wake-ups.

No wake-up is lost, because a turn stores its wait before the last check of its condition, and a waker changes the
condition before it reads the stored wait.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial

from .._concurrency._await_chains import has_timeout
from .._concurrency._tasks import cancel, spawn, wait_for_event
from .._support._variable_block import VariableBlock
from ..agents._cross_thread_calls import is_elsewhere
from ..agents._handler_context import Context, host_of
from ..errors import AgentBusError, Closed
from ..runtime._durable._parking import Parked
from ..storage.turns._model import reasons_of
from ..transports._interface import Job
from ._codec import LimitPlace
from ._handler_tasks import busy_tasks, handler_tasks, is_application
from ._journal_writer import TurnJournal
from ._parked_turns import REDELIVERY_S, ParkedTurns
from ._step_warnings import StepWarnings

SHORT_S = 0.5
"""A shorter sleep or pause never parks its turn, because a replay would cost more than the slot."""
LONG_S = 60.0
"""A longer sleep or pause parks its turn even if there are free slots."""
SETTLE_S = 0.02
"""Seconds for which all work must have waited, so that parallel calls can start, and chunks can reach the journal."""
POLL_S = 30.0
"""Seconds after which a turn that is not parked checks its condition even without a wake-up."""
RETRY_S = 2.0
"""Replaces `POLL_S` while the wait cannot be stored."""
LINGER_S = 5.0
"""Seconds for which the stored wait is kept for the turn's next wait."""


@dataclass(frozen=True, slots=True, eq=False)
class OpenWork:
    """A running step or `working` block. Unless it is `pinned`, it counts as waiting while code within it waits."""

    pinned: bool = False

    def entered(self) -> AbstractContextManager[None]:
        """Mark the code in the block, and the tasks that it starts, as part of this work."""
        return VariableBlock(_enclosing, (*_enclosing.get(), self))


_enclosing: ContextVar[tuple[OpenWork, ...]] = ContextVar("agentbus_open_work", default=())
_run: ContextVar[object] = ContextVar("agentbus_turn_run")  # identifies the tasks that a handler has started


@dataclass(frozen=True, slots=True, eq=False)
class _OpenWait:
    within: tuple[OpenWork, ...]
    until_s: float  # in seconds since 1970
    woken: asyncio.Event
    is_long: bool  # whether the turn should be parked even if it could stay in its handler
    is_timer: bool  # whether the application's code awaits a sleep or a step, perhaps within a timeout
    task: asyncio.Task[object] | None
    place: LimitPlace | None  # if the turn waits for a limit


class TurnWaits:
    """The open work and the waits of one run of a turn's handler."""

    def __init__(self, ctx: Context, parked: ParkedTurns, job: Job, turn: str, journal: TurnJournal) -> None:
        self._ctx = ctx
        self._parked = parked
        self._job = job
        self._turn = turn
        self._journal = journal
        self._work: dict[OpenWork, asyncio.Task[object] | None] = {}  # with its task, or None in another thread
        self._waits: list[_OpenWait] = []
        self._changed = asyncio.Event()  # set when work ends, and when a wait starts, is stored or ends
        self._storing = asyncio.Lock()
        self._revision = 0  # of the stored wait; 0 if there is none, or if a wake-up has used it
        self._interrupt = asyncio.timeout(None)
        self._supervisor: asyncio.Task[None] | None = None  # started by the first wait
        self._parking: Parked | None = None  # set when the handler is cancelled to park or hand over the turn
        self._has_returned = False  # set when the handler has ended, although its tasks may still run
        self._has_ended = False
        self._root = asyncio.current_task()
        self._pauses: list[tuple[OpenWork, ...]] = []  # the work around each wait, including those that never park
        self._slot_count = 0  # the slots of limits that this run holds
        self._is_paused = False  # as last reported
        self._pause_listeners: list[Callable[[bool], None]] = []
        self.has_used_limit = False  # whether this run has asked for a permit

    @asynccontextmanager
    async def parkable(self) -> AsyncGenerator[None]:
        """Enclose the handler. Raises `Parked` if the turn was parked, however the handler has reacted."""
        try:
            async with self._interrupt:
                with self._parked.recursion.tracking(self._turn), VariableBlock(_run, object()):
                    yield
            self._has_ended = self._parking is None
        except TimeoutError:
            if self._parking is None:
                raise
        except asyncio.CancelledError:
            self._cancel_work()
            raise
        finally:
            self._has_returned = True
            cancel(self._supervisor)
            self._parked.leave(self._turn)
        if self._parking is not None:
            self._cancel_work()
            raise self._parking

    def _cancel_work(self) -> None:
        """Cancel the steps that an interrupted handler has left running in other tasks.

        Such a step could otherwise take effect after the next run has undone it.
        """
        for task in list(self._work.values()):
            if task is not None and task is not asyncio.current_task() and not task.cancelling():
                task.cancel()

    async def close(self) -> None:
        """Remove the stored wait of a turn that has ended."""
        if self._supervisor is not None:
            await self._parked.unregister(self._turn)

    @contextmanager
    def open_work(self, *, pinned: bool = False) -> Generator[OpenWork]:
        """Prevent parking during the block, unless the work waits."""
        self.raise_if_over()
        work = OpenWork(pinned)
        self._work[work] = None if is_elsewhere(host_of(self._ctx).port) else asyncio.current_task()
        self._report_pause()
        try:
            yield work
        finally:
            del self._work[work]
            self._changed.set()
            self._report_pause()

    @contextmanager
    def pausing(self) -> Generator[None]:
        """Enclose a sleep or another wait, which does not count against the middleware `deadline`."""
        within = _enclosing.get()
        self._pauses.append(within)
        self._report_pause()
        try:
            yield
        finally:
            self._pauses.remove(within)
            self._report_pause()

    @contextmanager
    def holding_slot(self) -> Generator[None]:
        """Park the turn whenever it waits during the block, because other turns may need its slot of a limit."""
        self._slot_count += 1
        try:
            yield
        finally:
            self._slot_count -= 1

    @contextmanager
    def reporting_pauses(self, listener: Callable[[bool], None]) -> Generator[None]:
        """Call `listener` with True when all open work has started to wait, and with False when that has ended."""
        self._pause_listeners.append(listener)
        try:
            yield
        finally:
            self._pause_listeners.remove(listener)

    def _report_pause(self) -> None:
        if not self._pause_listeners:
            return
        if is_elsewhere(port := host_of(self._ctx).port):
            port.bus.loop.call_soon_threadsafe(self._report_pause)
            return
        is_paused = bool(self._pauses) and self._work.keys() <= {work for each in self._pauses for work in each}
        if is_paused != self._is_paused:
            self._is_paused = is_paused
            for listener in self._pause_listeners:
                listener(is_paused)

    @property
    def deliveries(self) -> int:
        """How often the broker has delivered the turn's event."""
        return self._job.attempt

    @property
    def is_resumed(self) -> bool:
        """Whether this run continues a method that was parked."""
        return self._parked.resumed.is_resumed(self._job)

    @property
    def open_work_count(self) -> int:
        return len(self._work)

    @property
    def is_parking(self) -> bool:
        """See `is_parking`."""
        return self._parking is not None

    @property
    def is_over(self) -> bool:
        """Whether this run was parked, or its handler has ended."""
        return self._parking is not None or self._has_returned

    @property
    def has_ended(self) -> bool:
        """Whether the handler has ended by itself, so that no other run follows."""
        return self._has_ended

    def raise_if_over(self) -> None:
        """Raise `CancelledError` if this run was parked or has ended, so that it cannot start a step or store a result.

        A handler may catch its cancellation, and `asyncio.gather` leaves its other branches running if one fails.
        """
        if self.is_over:
            raise asyncio.CancelledError

    def hand_over_after(self, error: BaseException | None) -> bool:
        """Hand the turn over to another run after an error that this node's shutdown may have caused.

        The node's other agents refuse requests as soon as the shutdown starts. Storing such a refusal would fail a turn
        that would have survived a crash. Returns whether this call has started the handover.
        """
        if not self._parked.is_stopping or self.is_over:
            return False
        reasons = reasons_of(error, with_contexts=True) if error is not None else ()
        if not any(isinstance(each, AgentBusError) and each.retryable for each in reasons):
            return False
        self.hand_over()
        return True

    def hand_over(self) -> None:
        """Cancel the handler, and let any process replay it at once. That does not count as an attempt."""
        cancel(self._supervisor)
        self._parking = Parked(_refuse_to_park)
        self._interrupt.reschedule(0)

    async def wait(
        self,
        known: int | None,
        at_most_s: float,
        *,
        is_timer: bool = False,
        is_long: bool = False,
        place: LimitPlace | None = None,
    ) -> int:
        """See `TurnWaiter.wait`. Return the revision of the stored wait, which the next call passes as `known`."""
        self.raise_if_over()
        if self._supervisor is None:
            self._supervisor = spawn(self._supervise(), f"{self._ctx.me}: parking")
        if known == self._revision:
            until_s = self._ctx.clock() + at_most_s
            task = asyncio.current_task()
            wait = _OpenWait(_enclosing.get(), until_s, asyncio.Event(), is_long, is_timer, task, place)
            self._waits.append(wait)
            self._changed.set()
            try:
                with self.pausing():
                    await wait_for_event(wait.woken, min(at_most_s, POLL_S if self._revision else RETRY_S))
            finally:
                self._waits.remove(wait)
                self._changed.set()
        async with self._storing:
            if not self._revision:
                with suppress(AgentBusError):
                    self._revision = await self._register()
                    self._parked.on_wake(self._turn, self._revision, self._wake)
                    self._changed.set()  # The condition may hold already, and the stored wait must then be removed.
            return self._revision

    async def _register(self) -> int:
        revision = await self._parked.revision(self._turn)
        # A run that has lost its turn would replace its successor's wait, and each would wake the other.
        await self._confirm_ownership()
        return await self._parked.register(self._turn, self._job, revision)

    async def _confirm_ownership(self) -> None:
        self._journal.check_now()
        await self._journal.stored()

    def _wake(self) -> None:
        self._revision = 0
        self.wake_tasks()

    def wake_tasks(self) -> None:
        """Let all waiting tasks check their conditions."""
        for wait in self._waits:
            wait.woken.set()

    def _is_idle(self) -> bool:
        if not self._revision or not self._waits or any(wait.woken.is_set() for wait in self._waits):
            return False
        return self._work.keys() <= {work for wait in self._waits for work in wait.within if not work.pinned}

    async def _supervise(self) -> None:
        with suppress(AgentBusError):  # The journal's writer reports the same error.
            while self._parking is None:
                if await wait_for_event(self._changed, LINGER_S if self._revision and not self._waits else None):
                    await self._park_if_idle()
                else:
                    async with self._storing:
                        revision = self._revision
                        self._wake()
                        self._parked.leave(self._turn)
                        if revision:
                            await self._parked.unregister(self._turn, revision)

    async def _park_if_idle(self) -> None:
        self._changed.clear()
        is_long = self._slot_count > 0 or all(wait.is_long for wait in self._waits)
        if not self._is_idle() or self._parked.may_stay(self._turn, self._job, is_long):
            return
        await asyncio.sleep(SETTLE_S)
        await self._confirm_ownership()
        if self._is_idle() and not self._changed.is_set() and not self._must_sleep_in_handler():
            until_s = min(wait.until_s for wait in self._waits)
            places = {wait.place.limit: wait.place for wait in self._waits if wait.place is not None}.values()
            self._parking = Parked(partial(self._parked.park, self._turn, self._job, self._revision, until_s, places))
            self._interrupt.reschedule(0)

    def _must_sleep_in_handler(self) -> bool:
        """Return whether parking for a timer would stop a timeout, or another task that works outside the steps."""
        if self._root is None or not any(wait.is_timer for wait in self._waits):
            return False
        tasks = handler_tasks(self._root, _is_from_this_handler)
        if any(has_timeout(task, is_application) for task in tasks):
            if any(not wait.within for wait in self._waits if wait.is_timer):
                StepWarnings(self._ctx, self._turn).timeout_around_sleep()
            return True
        return bool(busy_tasks(tasks, {wait.task for wait in self._waits}))


def _is_from_this_handler(context: contextvars.Context) -> bool:
    """A task that a step has started, such as the task of a connection pool, does not count."""
    return _run in context and context[_run] is _run.get(None) and not context.get(_enclosing)


async def _refuse_to_park() -> None:
    """Make the worker return the event at once, without counting the attempt."""
    raise Closed("the agent is stopping")


class ParkableContext(Context):
    """A context whose handler can be parked. It is the base of `TurnContext`."""

    __slots__ = ("waits",)
    waits: TurnWaits


class TurnWaiter:
    """Waits for one condition in a durable turn: ``while not await condition(): await waiter.wait()``."""

    def __init__(self, ctx: ParkableContext) -> None:
        self._waits = ctx.waits
        self._revision: int | None = None

    async def wait(self, at_most_s: float = REDELIVERY_S) -> None:
        """Return when the condition may have changed. If the turn is parked, the handler is cancelled instead."""
        self._revision = await self._waits.wait(self._revision, at_most_s)


def is_within_work() -> bool:
    """Return whether the calling code runs in a step or a `working` block."""
    return bool(_enclosing.get())


def is_parking(ctx: Context) -> bool:
    """Return whether the handler is being cancelled to park its turn. If the turn ends there, it never runs again."""
    return isinstance(ctx, ParkableContext) and ctx.waits.is_parking


def working(ctx: Context, *, pinned: bool = False) -> AbstractContextManager[None]:
    """Keep a durable turn from being parked during a block, as a step does.

    Args:
        pinned: Whether that also holds while the block itself waits, because the block must not be repeated.
    """
    return _working(ctx.waits, pinned) if isinstance(ctx, ParkableContext) else nullcontext()


@contextmanager
def _working(waits: TurnWaits, pinned: bool) -> Generator[None]:
    with waits.open_work(pinned=pinned) as work, work.entered():
        yield
