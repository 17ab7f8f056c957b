"""The buyer's account with one process of a seller: what has arrived, and what is paid.

Payments run in a background task, so calls continue while the ledger commits. Only one payment is under way at a time.
A payment whose outcome is unknown is repeated unchanged before any other.

On an escrow ledger, a `TabHold` backs the bill, and a second task confirms the bill as it grows.

With `ChannelPayments`, signing a total pays nothing yet. The total is sent until the seller acknowledges it, or until
the chain shows that the seller has collected it. The request to release the rest is repeated in the same way.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Protocol

from .._concurrency._backoff import backoff_s
from .._concurrency._retry import retry
from .._concurrency._tasks import cancel_and_wait, spawn
from .._lowlevel import Speaker
from ..errors import AgentBusError, NoResponders, Refused, SchemaMismatch, UnknownTab
from ._codec import ConfirmTab, TabConfirmed, TabUpdate
from ._job_journal import JobJournal
from ._model import MAX_AMOUNT, Payment, TabTerms
from ._payments import ChannelPayments, Payments, has_hold
from ._refusals import refused
from ._tab_hold import TabHold

# pyright: reportPrivateUsage=false


CONFIRM_S = 5.0
"""The time limit of one request for an acknowledgement."""
QUICK_ATTEMPTS = 8
"""How often such a request is sent without a pause, if it reaches other processes of the seller."""


class OpenCall(Protocol):
    def _count_unread(self) -> None:
        """Count the parts that have arrived but were not read yet."""
        ...

    def _interrupt(self, error: Exception) -> None:
        """Make a reader that waits for the next part raise the error."""
        ...


class BuyerTab:
    """The buyer's side of a tab.

    Args:
        channel: The payment method, if the seller acknowledges the totals of this tab.
        journal: Records each payment before it starts.

    Attributes:
        total: The price of all parts that were counted.
        reserved: The least price of the calls that wait for their first part.
        hold: The money that backs the bill, if the payment method uses a hold.
        unread: The price of a part that cannot be counted until the hold is extended, or 0.
        arrived: The share of `total` that is for calls that have ended.
        calls: The number of calls that were started.
        reading: The calls that have not ended, by number.
        payment: The latest confirmed payment.
        ended: Whether the tab takes no more calls. It is then paid and closed when its last call has ended.
        closed: Whether the seller has acknowledged the end.
        failure: The error of the latest attempt to pay, or None if that attempt succeeded.
        refused: Whether that error is final.
        replicated: Whether the tab is known to be one of several, because several processes host the seller.
    """

    def __init__(
        self,
        speaker: Speaker,
        payments: Payments,
        terms: TabTerms,
        credit: int,
        channel: ChannelPayments | None,
        journal: JobJournal | None,
    ) -> None:
        self.terms = terms
        self.total = self.arrived = self.calls = 0
        self.reserved = 0
        self.unread = 0
        self.hold: TabHold | None = None
        self.reading: dict[int, OpenCall] = {}
        self.payment = Payment()
        self.failure: Exception | None = None
        self.refused = self.replicated = self.ended = self.closed = False
        self.task: asyncio.Task[None] | None = None
        self._speaker = speaker
        self._payments = payments
        self._channel = channel
        self._sent = Payment()  # the latest payment, which the seller may not have acknowledged
        self._half = max(1, credit // 2)
        self._wanted = 0  # the total that must be paid, whatever the size of the debt
        self._paying = 0  # the total of the payment that is under way
        self._stopped = False
        self._journal = journal
        self._interrupted = 0  # the total of a payment that an earlier process has started
        self._credit = credit
        self._is_resumed = False  # whether the hold of an earlier process must still be read
        self._confirming: asyncio.Task[None] | None = None

    def opened(self, terms: TabTerms) -> None:
        """Take the final terms, which name the payer."""
        self.terms = terms
        if has_hold(self._payments):
            self.hold = TabHold(self._speaker, terms, self._credit, lambda: self.total + self.reserved)

    def resume(self, confirmed: Payment, paying: int, total: int) -> None:
        """Take over the bill of an earlier process, and end all its calls."""
        self.payment = self._sent = confirmed
        self._interrupted, self.total, self.calls = paying, total, MAX_AMOUNT
        self.opened(self.terms)
        self._is_resumed = True

    @property
    def settled(self) -> bool:
        """Whether a later process could neither pay nor release anything on this tab."""
        if self._channel is None:
            return not (self.unconfirmed or (self.hold and (self._is_resumed or self.hold.needs_release)))
        return self.closed or (isinstance(self.failure, Refused) and self.failure.reason == "settled")

    @property
    def unconfirmed(self) -> int:
        """The part of the bill that is not known to be paid."""
        return max(0, (self._sent.total if self._stopped else self.total) - self.payment.total)

    def add(self, cost: int) -> None:
        """Count a part, and start a payment if half of the credit is owed."""
        self.total += cost
        if self.total - self._paying >= self._half and self.task is None:
            self.pay()
        if self.hold is not None and self.total >= self.hold.confirm_at and self._confirming is None:
            self._confirming = spawn(self._confirm_bill(self.hold), f"confirm the bill of {self.terms.seller}")

    async def _confirm_bill(self, hold: TabHold) -> None:
        try:
            with suppress(AgentBusError):  # The journal raises its error again at the next record.
                while (total := self.total) >= hold.confirm_at and not self._stopped:
                    if self._journal is not None:
                        await self._journal.flush()
                    hold.confirm(total)
                    await self.report()
        finally:
            self._confirming = None

    def pay(self) -> None:
        """Start to pay all that is owed, and to send an update."""
        self._wanted = self.total
        if self.task is None:
            self.task = spawn(self._pay(), f"pay {self.terms.seller}")

    def stop_paying(self) -> None:
        """Start no further payment. A payment that is under way is completed, so that its outcome is known."""
        self._stopped = True

    async def settle(self) -> None:
        """Pay all that is owed. Raises the error of a refused payment."""
        self.pay()
        while self.task is not None:
            await asyncio.wait([self.task])
        if self.refused and self.failure is not None:
            raise self.failure

    async def cancel_tasks(self) -> None:
        await cancel_and_wait(self.task, self._confirming)

    async def _pay(self) -> None:
        try:
            if self._is_resumed and self.hold is not None and not await self._repeat(self.hold.resume):
                self.hold = None  # Nothing was bought on this tab, or it was paid with transfers.
            self._is_resumed = False
            if self.unread and self.hold is not None and not self.ended:
                cost, self.unread = self.unread, 0
                with suppress(AgentBusError):  # The reader gets the error when it reaches that part.
                    await self.hold.extend(cost, self.terms.limit - self.total)
            if not self._due() and not self.closed:
                await self.report()  # a demand may mean that the last update was lost
                if self._channel is not None and not self.ended:
                    with suppress(AgentBusError):  # it may also mean that the seller was restarted
                        await self._request_confirmation()
            while self._due() or self._finished():
                await (self._pay_debt() if self._due() else self._release())
        except Exception as error:  # raised to the tab's user
            self.failure, self.refused, self._paying = error, True, self.payment.total
            for call in self.reading.values():
                call._interrupt(error)
        finally:
            self.task = None

    def _due(self) -> bool:
        paid = self.payment.total
        wanted = self.total if self.ended else self._wanted
        return not self._stopped and (wanted > paid or self.total - paid >= self._half)

    def _finished(self) -> bool:
        is_locked = self.hold.needs_release if self.hold is not None else self._channel is not None
        return is_locked and self.ended and not self.closed and not self.reading

    async def _pay_debt(self) -> None:
        total = self._interrupted if self._interrupted > self._sent.total else self.total
        self._paying = total
        if self._journal is not None:
            await self._journal.paying(self.terms.id, self._sent, total)
        if self.hold is not None:
            is_last = self.ended and not self.reading and total == self.total
            paid = await self._repeat(partial(self.hold.pay, total, release=is_last))
            self._sent = Payment(self._sent.number + 1, max(paid, total))
        else:
            self._sent = await self._repeat(partial(self._payments.pay, self._speaker, self.terms, self._sent, total))
        if self._channel is None:
            self.payment = self._sent
        await self.report()  # It reaches all processes of the seller, and also a process that is stopping.
        if self._channel is not None:
            await self._repeat(partial(self._confirm, self._channel))
            self.payment = self._sent
        self.failure, self.refused = None, False

    async def _release(self) -> None:
        if self._channel is not None:
            await self._repeat(partial(self._confirm, self._channel, closed=True))
        elif self.hold is not None:
            paid = await self._repeat(partial(self.hold.pay, self._sent.total, release=True))
            self.payment = self._sent = Payment(self._sent.number + 1, paid)
        self.closed = True
        await self.report(closed=True)

    async def _repeat[T](self, attempt: Callable[[], Awaitable[T]]) -> T:
        def failed(error: AgentBusError) -> None:
            self.failure = error

        delay_s = partial(backoff_s, first_s=0.1, max_s=2.0)
        return await retry(attempt, AgentBusError, delay_s, only_if=lambda error: error.retryable, on_retry=failed)

    async def _confirm(self, channel: ChannelPayments, *, closed: bool = False) -> None:
        """Return if the seller has the latest total. The error is `retryable` if the seller may still get the total."""
        try:
            await self._request_confirmation(closed=closed)
        except AgentBusError:
            collected = await channel._settled(self.terms)
            if collected is None:
                raise
            self.ended = self.closed = True
            if collected < self._sent.total:
                text = f"{self.terms.seller!r} has already settled this tab for {collected} ticks"
                raise refused("settled", text) from None

    async def _request_confirmation(self, *, closed: bool = False) -> None:
        for _ in range(QUICK_ATTEMPTS):
            asked = ConfirmTab(update=self._update(closed=closed, payer=self.terms.payer))
            with suppress(UnknownTab, SchemaMismatch):  # The request has reached another process of the seller.
                reply = await self._speaker.request(asked, TabConfirmed, to=self.terms.seller, timeout_s=CONFIRM_S)
                self.ended = self.ended or reply.ended
                return
        raise NoResponders(f"no running process of {self.terms.seller!r} has this tab")

    async def report(self, *, opened: bool = False, closed: bool = False) -> None:
        """Send an update to all processes of the seller. If it is lost, the seller asks again when it needs to."""
        update = self._update(closed=closed, payer=self.terms.payer if opened or closed else "")
        with suppress(AgentBusError):
            await self._speaker.publish(update, topic=self.terms.seller)

    def _update(self, *, closed: bool, payer: str) -> TabUpdate:
        return TabUpdate(
            id=self.terms.id,
            calls=self.calls,
            open=list(self.reading),
            arrived=self.arrived,
            payment=self._sent.number,
            total=self._sent.total,
            proof=self._sent.proof,
            closed=closed,
            payer=payer,
            confirmed=self.hold.confirmed if self.hold else 0,
            confirmation=self.hold.proof if self.hold else b"",
        )
