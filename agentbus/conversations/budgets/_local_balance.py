"""Keeps one process's share of one account: calls take from it, and a task reserves, settles and gives back."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from ...agents._context import Context
from ...errors import AgentBusError, BudgetExceeded, ConfigurationError, Conflict, StorageFailed
from ...storage.leases import Holder
from ...storage.leases._liveness import HolderLiveness
from ..sessions._turn_lease import holder_liveness
from ._codec import BudgetWarning, decode, encode
from ._machine import Settlement, Share
from ._model import Account, Hold, Place, Terms, amount
from ._remote_accounts import Accounts

SETTLE_S = 1.0
"""Seconds after which a process settles what it has spent, and gives back what it has not needed."""
LONGEST_S = 64.0
"""The same where that fails again and again."""
LOOK_S = 0.25
"""Seconds after which a call that waits for room looks again."""
RETRY_S = 0.01
"""Seconds that a process waits at most after another one has changed the account first."""


@dataclass(frozen=True, slots=True, eq=False)
class _Waiting:
    most: int
    room: asyncio.Future[None]


class Till:
    """One process's share.

    Args:
        ctx: of a call that pays here.
        accounts: have the account.
        place: of the account.
        terms: the limit.
        name: tells this till from all others of the process.
        ended: called when nothing is reserved any more.

    Attributes:
        place, terms: as given.
    """

    def __init__(
        self, ctx: Context, accounts: Accounts, place: Place, terms: Terms, name: str, ended: Callable[[Till], None]
    ) -> None:
        self.ctx = ctx
        self._bus = ctx._port().bus  # pyright: ignore[reportPrivateUsage]
        self._accounts = accounts
        self.place = place
        self.terms = terms
        self._ended = ended
        self._share = Share(Hold(name, ctx.node, ctx.epoch))
        self._waiting: list[_Waiting] = []
        self._judges: dict[str, HolderLiveness] = {}
        self._others: tuple[Hold, ...] = ()  # who held something at the last look
        self._failure: AgentBusError | None = None  # of the last look
        self._looks = 0
        self._spent = 0  # by all processes, at the last look
        self._gives_up = False  # nothing is reserved, and what was spent can't be settled
        self._wake = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._closing = False

    # -- calls -----------------------------------------------------------------------------------------------------

    async def take(self, most: int, *, timeout_s: float) -> None:
        """Returns when a call that costs `most` at most has its room.

        Raises:
            BudgetExceeded: there is none.
            StorageFailed, NotConnected: nobody knows, as the storage did not answer in time.
            ConfigurationError: the account counts something else.
        """
        if self.terms.limit < most:
            raise self._exceeded(most, "")
        if not self._share.take(most):
            waiting, looks = _Waiting(most, asyncio.get_running_loop().create_future()), self._looks
            self._waiting.append(waiting)
            self._look()
            try:
                async with asyncio.timeout(timeout_s):
                    await self._room(waiting)
            except TimeoutError:
                if self._failure is not None:
                    raise self._failure from None
                if self._looks == looks:
                    raise StorageFailed(f"budget {self.place.name!r}: its account did not come in time") from None
                raise self._exceeded(most, self._reserved()) from None
        self._look(now=False)

    def begin(self, most: int) -> None:
        """The call is made now. One that is counted as such has cost something from here on, whatever becomes of it."""
        if self.terms.unit == "calls":
            self._share.end(most, most)

    def end(self, most: int, cost: int) -> None:
        """The call did cost `cost`."""
        if self.terms.unit != "calls":
            self._share.end(most, cost)
        self._look(now=self._share.used >= self._share.warns_at)

    def give_back(self, most: int) -> None:
        """The call is not made."""
        self._share.end(most, 0)
        self._look(now=False)

    async def close(self) -> None:
        """Settles, and gives back all that no call needs which still goes on. If the storage does not answer, it stays
        reserved."""
        self._closing = True
        self._look()
        if self._task is not None:
            await self._task

    async def _room(self, waiting: _Waiting) -> None:
        try:
            await waiting.room
        except asyncio.CancelledError:
            if waiting.room.done() and not waiting.room.cancelled() and waiting.room.exception() is None:
                self._share.end(waiting.most, 0)  # it got its room when nobody waited any more
            raise
        finally:
            if waiting in self._waiting:
                self._waiting.remove(waiting)

    # -- the account -----------------------------------------------------------------------------------------------

    def _look(self, *, now: bool = True) -> None:
        if self._bus.closed:
            return
        if now:
            self._wake.set()
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._run(), name=f"budget {self.place.key}")

    async def _run(self) -> None:
        last, pause_s = False, SETTLE_S
        while not last and not self._bus.closed:
            with suppress(TimeoutError):
                async with asyncio.timeout(LOOK_S if self._waiting else pause_s):
                    await self._wake.wait()
            self._wake.clear()
            last = self._closing
            if self._waiting or self._closing or (not self._share.at_rest and self.ctx.transport.connected):
                await self._settle()
                fails = self._failure is not None and not self._waiting
                pause_s = min(2 * pause_s, LONGEST_S) if fails else SETTLE_S
            at_rest = self._gives_up or (self._share.at_rest and not self._share.going)
            last = last or (at_rest and all(waiting.room.done() for waiting in self._waiting))
        self._ended(self)

    async def _settle(self) -> None:
        try:
            while (settlement := await self._change()) is None:  # noqa: ASYNC110 - other processes decide
                await asyncio.sleep(self.ctx.rng.uniform(0.0, RETRY_S))
        except AgentBusError as error:
            self._failure = error
            if not error.retryable:
                self._gives_up = not self._share.going
                self._refuse(-1, error)
            return
        finally:
            self._looks += 1
        self._failure, self._gives_up, self._spent = None, False, settlement.account.spent
        for waiting in self._waiting:
            if not waiting.room.done() and self._share.take(waiting.most):
                waiting.room.set_result(None)
        self._refuse(settlement.possible)
        if settlement.warns:
            await self._warn(settlement.account)

    async def _change(self) -> Settlement | None:
        """Changes the account; None if another process has changed it first."""
        share, key, what = self._share, self.place.key, f"budget {self.place.name!r}"
        entry = await self._accounts.get(key)
        account = Account(self.terms.unit, self.place.scope) if entry is None else decode(entry.value, what)
        if account.unit != self.terms.unit:
            raise ConfigurationError(f"{what} counts {account.unit} so far, not {self.terms.unit}: use another name")
        self._others = tuple(hold for hold in account.holds if hold.id != share.id)
        gone = {hold.id for hold in self._others if self._waiting and self._is_over(hold)}
        waiting = [each.most for each in self._waiting if not each.room.done()]
        settlement = share.settle(account, self.terms.limit, waiting, gone, ahead=not self._closing)
        if share.changes(account, settlement):
            share.writing(settlement)
            value, ttl_s = encode(settlement.account), self.place.ttl_s
            try:
                if entry is None:
                    await self._accounts.create(key, value, ttl_s=ttl_s)
                else:
                    await self._accounts.update(key, value, entry.revision, ttl_s=ttl_s)
            except Conflict:
                share.refused()
                return None
        share.stored(settlement)
        return settlement

    def _is_over(self, hold: Hold) -> bool:
        judge = self._judges.setdefault(hold.id, holder_liveness(self.ctx))
        return judge(Holder(name=hold.node, epoch=hold.epoch, node=hold.node))

    async def _warn(self, account: Account) -> None:
        place = self.place
        with suppress(AgentBusError):
            await self.ctx.publish(
                BudgetWarning(
                    owner=place.owner,
                    name=place.name,
                    scope=place.scope,
                    unit=account.unit,
                    limit=account.limit,
                    spent=account.spent,
                )
            )

    # -- errors ----------------------------------------------------------------------------------------------------

    def _refuse(self, possible: int, error: AgentBusError | None = None) -> None:
        """Ends the waiting of calls that may cost more than that."""
        for waiting in self._waiting:
            if not waiting.room.done() and waiting.most > possible:
                waiting.room.set_exception(error or self._exceeded(waiting.most, self._reserved()))

    def _reserved(self) -> str:
        unit = self.terms.unit
        held = [f"{amount(hold.reserved, unit)} by node {hold.node!r}" for hold in self._others if hold.reserved]
        return f" Reserved: {', '.join(held)}; see `agentbus budget ls`." if held else ""

    def _exceeded(self, most: int, reserved: str) -> BudgetExceeded:
        place, unit, limit = self.place, self.terms.unit, self.terms.limit
        whose = f"{place.owner!r}" + (f", {self.terms.per} {place.scope!r}" if place.scope else "")
        if limit >= most:
            why = f", and {amount(self._spent, unit)} of {amount(limit, unit)} are spent"
        else:
            why = f", more than its limit of {amount(limit, unit)}"
            if unit != "calls":
                why += ": raise the limit, or set a lower longest= in Model(...)"
        return BudgetExceeded(
            f"budget {place.name!r} of {whose}: a call may cost {amount(most, unit)} {unit}{why}. It was not made."
            f"{reserved}"
        )
