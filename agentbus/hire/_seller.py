"""The tabs of one seller in one process, and what their buyers owe.

The seller charges each part before it sends the part, and so runs ahead of the buyer. The buyer's updates report which
calls it has left and what arrived in them. The seller then drops the difference from the debt.

Invariant: a part is charged only if the buyer's debt, over all its tabs, then stays within the behavior's credit.
"""

from __future__ import annotations

import asyncio
import secrets
from contextlib import suppress
from dataclasses import dataclass, field, replace
from math import inf

from .._backoff import backoff_s
from ..agents._handler_context import Context
from ..errors import AgentBusError, Busy, Refused, UnknownTab, said
from ._codec import OpenTab, PaymentDue, TabOpened, TabUpdate
from ._model import Payee, Payment, TabTerms, Tariff
from ._payments import Payments

WAIT_S = 15.0
"""Seconds for which a call waits for a payment."""
OVERDUE_WAIT_S = 2.0
"""Replaces `WAIT_S` for a buyer that has already been refused, so that its calls do not hold up other buyers."""
URGENT_S = 5.0
"""Seconds of waiting after which the buyer is asked to pay for unread parts too."""
POLL_S = 1.0
"""Seconds of waiting after which the seller searches for payments that were not reported."""
LAPSE_S = 600.0
"""Seconds after a tab's last charge at which the tab and its debt are forgotten."""
LAST_CALL_S = 30.0
"""Seconds before the end of a tab from which its buyer is asked to pay."""
MAX_TABS = 4096
"""The most tabs of one buyer."""
MAX_CALLS = 16_384
"""The most unreported calls of a tab whose charges can still be dropped."""


@dataclass(slots=True)
class Debtor:
    """A buyer's name, with its tabs.

    Attributes:
        overdue: The cost of the part that was refused, until the debt falls; otherwise 0.
        asking: Whether one of the waiting calls is asking for payment.
        changed: Set and replaced when the waiting calls must check the debt again.
    """

    name: str
    tabs: dict[str, SellerTab] = field(default_factory=dict[str, "SellerTab"])
    debt: int = 0
    overdue: int = 0
    asking: bool = False
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    def wake(self) -> None:
        self.changed.set()
        self.changed = asyncio.Event()


@dataclass(slots=True)
class SellerTab:
    """The seller's side of a tab.

    Attributes:
        active_s: When the tab was opened or last charged.
        expires_s: The end of work that `Payments.accept` has set, or None before that call.
        charges: The amount charged for each call that the buyer has not left, by the call's number.
        update: The buyer's latest update.
        running: The number of calls whose handler is running.
        lock: Orders the calls of `Payments`.
    """

    terms: TabTerms
    tariff: Tariff
    debtor: Debtor
    active_s: float
    expires_s: float | None = None
    debt: int = 0
    charges: dict[int, int] = field(default_factory=dict[int, int])
    update: TabUpdate = field(default_factory=TabUpdate)
    counted: Payment = field(default_factory=Payment)
    running: int = 0
    closed: bool = False
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    def reduce(self, amount: int) -> None:
        """Lower the debt. It never becomes negative, so a false report cannot turn payments into prepayments."""
        if (amount := min(amount, self.debt)) > 0:
            self.debt -= amount
            self.debtor.debt -= amount
            self.debtor.overdue = 0
            self.debtor.wake()

    def usable(self, now: float) -> bool:
        return not (self.closed or self.update.closed) and (self.expires_s is None or now < self.expires_s)


class Seller:
    """Opens tabs, counts payments, and makes calls wait while their buyer owes too much.

    Args:
        ctx: A context without a deadline.
    """

    def __init__(self, ctx: Context, payments: Payments, payee: Payee) -> None:
        self.payee = payee
        self.now = asyncio.get_running_loop().time
        self._ctx = ctx
        self._payments = payments
        self._debtors: dict[str, Debtor] = {}

    def open(self, buyer: str, asked: OpenTab, tariff: Tariff) -> TabOpened:
        """Return a tab of this process that the buyer already has, or else a new tab."""
        debtor = self._debtors.setdefault(buyer, Debtor(buyer))
        tab = next((tab for name in asked.known if (tab := debtor.tabs.get(name)) and tab.usable(self.now())), None)
        if tab is None:
            if len(debtor.tabs) >= MAX_TABS:
                raise Busy(f"{buyer!r} has {MAX_TABS} tabs with {self._ctx.me!r}. Close some, or use one for all calls")
            terms = TabTerms(
                id=secrets.token_hex(16),
                secret=secrets.token_bytes(32),
                buyer=buyer,
                seller=self._ctx.me,
                node=self._ctx.node,
                payee=self.payee,
                limit=asked.limit,
            )
            tab = debtor.tabs[terms.id] = SellerTab(terms, tariff, debtor, self.now())
        return TabOpened(id=tab.terms.id, secret=tab.terms.secret)

    def find(self, buyer: str, name: str) -> SellerTab | None:
        debtor = self._debtors.get(buyer)
        return None if debtor is None else debtor.tabs.get(name)

    # -- calls -----------------------------------------------------------------------------------------------------

    async def admit(self, buyer: str, name: str, call: int, payer: str, tariff: Tariff) -> SellerTab:
        """Check a call before any work is done, and return its tab."""
        tab = self.find(buyer, name)
        if tab is not None and tab.expires_s is None:
            await self._accept(tab, payer)
        if tab is None or not tab.usable(self.now()):
            raise UnknownTab(f"this process of {self._ctx.me!r} has no such tab of {buyer!r}. Open a new tab")
        if tab.tariff is not tariff and tab.tariff != tariff:
            raise Refused(f"this behavior costs {tariff}, but the tab is for {tab.tariff}. Hire its own listing")
        least = max(tariff.call + tariff.part, min(tab.debtor.overdue, tariff.credit))
        if tab.debtor.debt + least > tariff.credit:
            await self.wait_for_credit(tab, least)
        if call < tab.update.calls and call not in tab.update.open:
            raise Refused("the buyer has already left this call")
        if len(tab.charges) >= MAX_CALLS:
            del tab.charges[next(iter(tab.charges))]
        tab.charges.setdefault(call, 0)
        return tab

    async def _accept(self, tab: SellerTab, payer: str) -> None:
        async with tab.lock:
            if tab.expires_s is None and not tab.closed:
                terms = replace(tab.terms, payer=payer)
                tab.expires_s = self.now() + await self._payments.accept(self._ctx, terms)
                tab.terms = terms

    async def wait_for_credit(self, tab: SellerTab, cost: int) -> None:
        """Return when the buyer may owe `cost` more. Raises `Refused`."""
        debtor, credit = tab.debtor, tab.tariff.credit
        if cost > credit:
            raise Refused(
                f"one part of the reply costs {cost} ticks, which is more than credit={credit}. The seller must raise "
                "credit, or send smaller parts"
            )
        wait_s = OVERDUE_WAIT_S if debtor.overdue else WAIT_S
        self._lapse(debtor)
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                while debtor.debt + cost > credit:
                    await (debtor.changed.wait() if debtor.asking else self._ask_to_pay(debtor, credit - cost))
        if debtor.debt + cost > credit:
            debtor.overdue = cost
            raise Refused(
                f"{debtor.name!r} owes {self._ctx.me!r} {debtor.debt} ticks of credit={credit}, and has not paid "
                f"within {wait_s:g} s. Check the buyer's account and the ledger. A debt is forgotten after ten minutes"
            )

    async def _ask_to_pay(self, debtor: Debtor, allowed: int) -> None:
        """Ask all tabs of a buyer to pay, until its debt is at most `allowed`."""
        debtor.asking, began, step = True, self.now(), 0
        try:
            while debtor.debt > allowed:
                changed, waited_s = debtor.changed, self.now() - began
                await self._demand(debtor, urgent=waited_s >= URGENT_S)
                if waited_s >= POLL_S:
                    for tab in [tab for tab in debtor.tabs.values() if tab.debt]:
                        await self._verify(tab)
                with suppress(TimeoutError):
                    async with asyncio.timeout(backoff_s(step, 0.02, POLL_S)):
                        await changed.wait()
                step += 1
        finally:
            debtor.asking = False
            debtor.wake()

    async def _demand(self, debtor: Debtor, *, urgent: bool) -> None:
        with suppress(AgentBusError):  # the demand is repeated
            await self._ctx.publish(PaymentDue(urgent=urgent), topic=f"{self._ctx.me}.{debtor.name}")

    # -- payments --------------------------------------------------------------------------------------------------

    async def receive(self, buyer: str, update: TabUpdate) -> None:
        """Drop the parts that did not arrive, count the payment, and close the tab if the buyer has left."""
        tab = self.find(buyer, update.id)
        if tab is None or _progress(update) < _progress(tab.update):
            return
        reading = set(update.open)
        left = [call for call in tab.charges if call < update.calls and call not in reading]
        tab.reduce(sum(map(tab.charges.pop, left)) - (update.arrived - tab.update.arrived))
        tab.update = update
        if update.payment > tab.counted.number:
            await self._verify(tab)
        if update.payer:
            with suppress(AgentBusError):  # Even a tab without calls may have locked funds.
                await self._accept(tab, update.payer)
        if update.closed:
            await self._close(tab)
            self._lapse(tab.debtor)

    async def _verify(self, tab: SellerTab) -> None:
        async with tab.lock:
            if tab.expires_s is None:
                return
            reported = Payment(tab.update.payment, tab.update.total, tab.update.proof)
            try:
                latest = await self._payments.verify(self._ctx, tab.terms, tab.counted, reported)
            except AgentBusError as error:
                self._ctx.log.warning("could not verify a payment", buyer=tab.terms.buyer, error=said(error))
                return
            tab.reduce(latest.total - tab.counted.total)
            tab.counted = latest

    async def _close(self, tab: SellerTab) -> None:
        async with tab.lock:
            closed, tab.closed = tab.closed, True
            if closed or tab.expires_s is None:
                return
            try:
                await self._payments.close(self._ctx, tab.terms, tab.counted)
            except AgentBusError as error:
                self._ctx.log.error("could not close a tab", buyer=tab.terms.buyer, error=said(error))

    # -- ending tabs -----------------------------------------------------------------------------------------------

    def _lapse(self, debtor: Debtor) -> None:
        """Forget old debts, and the closed tabs on which nothing is owed."""
        for tab in list(debtor.tabs.values()):
            if tab.debt and self.now() >= tab.active_s + LAPSE_S:
                self._ctx.log.warning("forgot an unpaid debt", buyer=debtor.name, ticks=tab.debt)
                tab.reduce(tab.debt)
            if tab.closed and not tab.debt:
                del debtor.tabs[tab.terms.id]

    async def sweep(self) -> None:
        """Close the tabs that are idle or have expired. Their buyers are asked to pay shortly before."""
        for debtor in list(self._debtors.values()):
            for tab in [tab for tab in debtor.tabs.values() if not tab.closed]:
                expires_s = inf if tab.expires_s is None else tab.expires_s
                left_s = min(inf if tab.running else tab.active_s + LAPSE_S, expires_s + LAST_CALL_S) - self.now()
                if left_s <= 0:
                    if tab.debt:
                        await self._verify(tab)
                    await self._close(tab)
                elif left_s <= LAST_CALL_S and tab.debt:
                    await self._demand(debtor, urgent=False)
            self._lapse(debtor)
            if not debtor.tabs:
                del self._debtors[debtor.name]

    async def recover(self) -> None:
        if (recover := getattr(self._payments, "recover", None)) is not None:
            await recover(self._ctx)

    async def stop(self) -> None:
        await asyncio.gather(*(self._close(tab) for debtor in self._debtors.values() for tab in debtor.tabs.values()))


def _progress(update: TabUpdate) -> tuple[int, ...]:
    """Return a value that never falls from one update of a tab to the next."""
    return update.closed, update.calls, -len(update.open), update.arrived, update.payment
