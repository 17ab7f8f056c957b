"""Lets work wait for a permit, and ends the work if its slot is lost."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from hashlib import blake2b
from inspect import isawaitable
from math import ceil
from typing import Any, Self

from ..._concurrency._tasks import wait_for_event
from ..._support._line import Rank
from ..._support._retry_after import retry_after_of
from ..._support._variable_block import VariableBlock
from ...agents._agent import has_transactions
from ...agents._cross_thread_calls import is_elsewhere
from ...agents._enclosing_permits import enclosing_permits
from ...agents._handler_context import Context, host_of
from ...agents._ranks import rank_of
from ...errors import Busy, Closed, ConfigurationError
from ...messaging._encoding._serialization import NotStarted, Rejected, as_interruption
from .._step_runner import Reach, StepRunner
from .._turn_facts import JournaledContext
from .._waiting import SHORT_S, TurnWaits, working
from ._codec import LimitPlace, PermitRequest
from ._holder import PermitHolder, PermitTicket, TicketState

REPLY_S = 0.1
"""A request gets `Busy` this long before its deadline, so that the error arrives in time."""
PARKED_S = 86400.0
"""Seconds after which a parked turn asks again, even if it was not called."""
LONGEST_NAME = 24
"""A longer name of a tenant or a sender is replaced by its digest, which bounds the size of the record."""


def permit_request(rank: Rank, turn: str, since_s: float, *, is_parked: bool = False) -> PermitRequest:
    """Return the request of work with this rank. `turn` is the id of a turn that can be parked, or empty."""
    return PermitRequest(
        priority=rank.priority,
        tenant=_shortened(rank.tenant),
        sender=_shortened(rank.sender),
        turn=int.from_bytes(_digest(turn)[:8]) if turn else 0,
        is_parked=is_parked,
        since_s=since_s,
    )


def _digest(text: str) -> bytes:
    return blake2b(text.encode(errors="replace"), digest_size=LONGEST_NAME // 2).digest()


def _shortened(name: str) -> str:
    return name if len(name) <= LONGEST_NAME and name.isascii() else _digest(name).hex()


class Permit:
    """The permits of one handler or step, one for each attempt. Use it in a ``with`` block.

    Args:
        waiting: The agent's permits that wait, to which this permit adds itself meanwhile.
        is_handler: Whether the permit is for a whole handler, which has not started.
        may_park: Whether a turn may be parked while it waits.

    Attributes:
        may_return_request: Whether the handler has done nothing yet, so that a stop may leave it to another copy.
    """

    def __init__(
        self,
        ctx: Context,
        holder: PermitHolder,
        waiting: dict[Permit, None],
        *,
        is_handler: bool,
        may_park: bool,
    ) -> None:
        self._ctx = ctx
        self._host = host_of(ctx)
        self._holder = holder
        self._waiting = waiting
        self._is_handler = is_handler
        self.may_return_request = is_handler
        self._waits: TurnWaits | None = ctx.waits if isinstance(ctx, JournaledContext) else None
        self._turn = ctx.facts.turn if isinstance(ctx, JournaledContext) and may_park else ""
        self._ticket: PermitTicket | None = None
        self._changed = asyncio.Event()
        self._refusal: Busy | None = None  # ends the wait
        self._interrupt: asyncio.Timeout | None = None  # set while the work runs
        self._is_parkable = False  # whether the turn waits in `TurnWaits.wait`
        if is_elsewhere(self._host.port):
            raise ConfigurationError(f"{self._label} was used in another thread. Call the step in the handler.")
        if holder.terms.has_slots:
            self._check_nesting()

    def _check_nesting(self) -> None:
        if self._enclosing_permits():
            raise ConfigurationError(
                f"{self._label} was used inside work that already holds one of its slots, which could wait for "
                "itself. Use the limit either on the handler or on its steps."
            )
        _, cause = self._ctx._cause()  # pyright: ignore[reportPrivateUsage]
        if not isinstance(cause, str) and self._limit_digest in cause.held_limits:
            raise ConfigurationError(
                f"{self._label} was used for a request whose caller holds one of its slots, so each could wait for "
                "the other. Give the caller another limit, or put the limit on the steps that call the service."
            )

    def _enclosing_permits(self) -> list[Permit]:
        """Return the running permits of this limit within which the code runs."""
        permits = (each for each in enclosing_permits.get() if isinstance(each, Permit))
        return [each for each in permits if each._holder is self._holder and each._state is TicketState.RUNNING]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    @property
    def _label(self) -> str:
        return f"the limit {self._holder.name!r} of {self._host.name!r}"

    @property
    def _state(self) -> TicketState:
        return TicketState.CLOSED if self._ticket is None else self._ticket.state

    @property
    def _limit_digest(self) -> int:
        return int.from_bytes(_digest(f"{self._host.name} {self._holder.name}")[:8])

    @property
    def held_limit(self) -> int:
        """See `EnclosingPermit`."""
        return self._limit_digest if self._holder.terms.has_slots and self._state is TicketState.RUNNING else 0

    def check_wait_for_turn(self, *, may_park: bool) -> None:
        """See `EnclosingPermit`. Unlike a request, a turn is not linked to this slot, and the wait has no deadline."""
        frees_slot = may_park and self._is_handler and self._waits is not None
        if self.held_limit and not frees_slot:
            raise ConfigurationError(
                f"work that holds a slot of {self._label} waits for a submitted turn, which may need that slot. "
                "This can deadlock. Await the turn outside the limited work, or start it with ctx.request."
            )

    def keep_until(self, ended: asyncio.Future[Any]) -> None:
        """See `EnclosingPermit`."""
        if self._ticket is not None and self._state is TicketState.RUNNING:
            self._holder.keep_until(self._ticket, ended)

    def note_failure(self, error: BaseException) -> None:
        """See `EnclosingPermit`."""
        if not (pause_s := retry_after_of(error).wait_s(self._ctx.clock())):
            return
        if is_elsewhere(port := self._host.port):
            port.bus.loop.call_soon_threadsafe(self._holder.pause, pause_s)
        else:
            self._holder.pause(pause_s)

    def release(self) -> None:
        """Free the slot, or leave the line."""
        if self._ticket is not None:
            self._holder.close(self._ticket)
            self._ticket = None

    # -- waiting -------------------------------------------------------------------------------------------------------

    async def wait(self) -> bool:
        """Wait for a grant, and return False if it was there already. Raises `Busy` at a request's deadline."""
        self._check_open()
        if self._ticket is None:
            if not self._holder.terms.has_slots:  # Nesting is allowed, although another release's keeper has slots.
                for enclosing in self._enclosing_permits():
                    enclosing.release()
            request = permit_request(rank_of(self._ctx), self._turn, self._since_s())
            self._ticket = self._holder.open(request, self._on_change)
        if self._state is not TicketState.WAITING:
            return False
        self._waiting[self] = None
        try:
            await (self._wait_in_handler() if self._waits is None else self._wait_in_turn(self._waits, self._ticket))
        finally:
            del self._waiting[self]
        self._check_open()
        return True

    def _since_s(self) -> float:
        """A turn may have waited in another process, so the first wait of each run counts from the turn's storage."""
        if self._waits is None or self._waits.has_used_limit:
            return self._ctx.clock()
        self._waits.has_used_limit = True
        return delivery.stored_s if (delivery := self._ctx.delivery) and delivery.stored_s else self._ctx.clock()

    def _check_open(self) -> None:
        if self._holder.is_closed or (self._ticket is not None and self._state is TicketState.CLOSED):
            raise Closed(f"{self._label} grants no permits, because the agent has stopped. End its tasks in @on_stop.")

    async def start(self) -> None:
        """Wait for a grant, and use it. The work must start before the next ``await``."""
        while True:
            # Another process may have taken the turn over during a long wait.
            if await self.wait() and isinstance(self._ctx, JournaledContext):
                await self._ctx.facts.journal.confirm()
                self._ctx.facts.raise_if_over()
            assert self._ticket is not None
            if self._holder.start(self._ticket):
                return

    async def _granted(self, within_s: float | None) -> bool:
        self._changed.clear()
        if self._state is TicketState.WAITING:
            await wait_for_event(self._changed, within_s)
        return self._state is not TicketState.WAITING

    async def _wait_in_handler(self) -> None:
        while (left_s := self._patience_s()) is None or left_s > 0.001:
            if await self._granted(left_s):
                return
            if (refusal := self._refusal) is not None:
                self._refusal = None
                raise refusal
        kind = Rejected if self._is_handler else Busy
        if pause_s := ceil(self._holder.pause_s):
            raise kind(f"{self._label} is paused for another {pause_s} s, as Retry-After has asked. Try again later.")
        raise kind(f"{self._label} had no room before the deadline. Try again later, or pass a longer timeout_s.")

    def _patience_s(self) -> float | None:
        inbound, left_s = self._ctx._inbound, self._ctx.deadline_s  # pyright: ignore[reportPrivateUsage]
        if inbound is None or left_s is None:
            return None
        timeout_s = inbound.frame.deadlines_ms[self._ctx._index] / 1000  # pyright: ignore[reportPrivateUsage]
        return left_s - min(REPLY_S, timeout_s / 10)

    async def _wait_in_turn(self, waits: TurnWaits, ticket: PermitTicket) -> None:
        with waits.pausing():
            if await self._granted(SHORT_S):
                return
            # If a called turn were parked again, two limits could keep calling it in turns.
            while ticket.is_next or not self._turn:
                if await self._granted(None):
                    return
        place = LimitPlace(limit=self._holder.name, is_handler=self._is_handler, **rank_of(self._ctx)._asdict())
        place.since_s = ticket.request.since_s
        revision = None
        self._is_parkable = True
        try:
            while self._state is TicketState.WAITING:
                revision = await waits.wait(revision, PARKED_S, is_timer=True, place=place)
        finally:
            self._is_parkable = False

    def _on_change(self) -> None:
        self._changed.set()
        if self._waits is not None and self._is_parkable:
            self._waits.wake_tasks()
        if self._state is not TicketState.LOST:
            return
        self._host.log.warning("work is cancelled, because it has lost its slot", limit=self._holder.name)
        if self._waits is None:
            if self._interrupt is not None:
                self._interrupt.reschedule(0)
        elif not self._waits.is_over:  # An error would become the turn's result.
            self._waits.hand_over()

    def leave_to_other_copies(self) -> None:
        """Return waiting work that another copy can continue, because the agent stops."""
        if self._waits is not None:
            if self._turn and not self._waits.is_over and self._waits.open_work_count <= 1:
                self._waits.hand_over()
            return
        inbound = self._ctx._inbound  # pyright: ignore[reportPrivateUsage]
        if not self.may_return_request or inbound is None:
            return
        # A live event has no other receiver, and an entity's event stays with its key.
        if inbound.reply or (inbound.job is not None and not has_transactions(self._host.agent)):
            self._refusal = NotStarted(f"the work waited for {self._label}, but its agent is stopping")
            self._changed.set()

    # -- running -------------------------------------------------------------------------------------------------------

    async def run(self, function: Callable[..., Any], *args: Any) -> Any:
        """Make one attempt with a permit."""
        try:
            await self.start()
            return await self.guard(function, *args)
        finally:
            self.release()

    async def step(
        self,
        steps: StepRunner,
        reach: Reach,
        function: Callable[..., Any],
        args: Sequence[Any],
        patience_s: float | None,
    ) -> Any:
        """Run a step of a turn. It waits before it is recorded, so that a replay does not take it for an attempt."""
        with self:
            return await steps.complete(await reach(), lambda _: self.run(function, *args), patience_s, self.wait)

    async def guard(self, function: Callable[..., Any], *args: Any) -> Any:
        """Run started work, or a part of it. Raises `Busy` if its slot is lost."""
        interrupt = asyncio.timeout(0 if self._state is TicketState.LOST else None)
        try:
            async with interrupt:
                self._interrupt = interrupt
                with VariableBlock(enclosing_permits, (*enclosing_permits.get(), self)):
                    return await self._call(function, args)
        except Exception as error:
            if interrupt.expired():
                text = f"the call was cancelled, because it has lost its slot of {self._label}"
                raise as_interruption(Busy(f"{text}. Try again if it is safe to run twice.")) from error
            self.note_failure(error)
            raise
        finally:
            self._interrupt = None

    async def _call(self, function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
        with ExitStack() as stack:
            # A waiting turn frees its slot. A waiting step keeps it, because the step's call is still under way.
            if self._waits is not None and self._holder.has_slots:
                stack.enter_context(self._waits.holding_slot() if self._is_handler else working(self._ctx, pinned=True))
            result: Any = function(*args)
            return await result if isawaitable(result) else result
