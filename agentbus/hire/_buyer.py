"""The buyer's account with one process of a seller: what has arrived, and what is paid.

Payments run in a background task, so calls continue while the ledger commits. Only one payment is under way at a time.
A payment whose outcome is unknown is repeated unchanged before any other.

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
from .._concurrency._tasks import spawn
from .._lowlevel import Speaker
from ..errors import AgentBusError, EscrowRefused, NoResponders, Refused, SchemaMismatch, UnknownTab
from ..market._model import Reason
from ._codec import ConfirmTab, TabConfirmed, TabUpdate
from ._job_journal import JobJournal
from ._model import MAX_AMOUNT, Payment, TabTerms
from ._payments import ChannelPayments, Payments, spendable
from ._refusals import refused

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

    def resume(self, confirmed: Payment, paying: int, total: int) -> None:
        """Take over the bill of an earlier process, and end all its calls."""
        self.payment = self._sent = confirmed
        self._interrupted, self.total, self.calls = paying, total, MAX_AMOUNT

    @property
    def settled(self) -> bool:
        """Whether a later process could neither pay nor release anything on this tab."""
        if self._channel is None:
            return not self.unconfirmed
        return self.closed or (isinstance(self.failure, Refused) and self.failure.reason == "settled")

    @property
    def unconfirmed(self) -> int:
        """The part of the bill that is not known to be paid."""
        return (self._sent.total if self._stopped else self.total) - self.payment.total

    def add(self, cost: int) -> None:
        """Count a part, and start a payment if half of the credit is owed."""
        self.total += cost
        if self.total - self._paying >= self._half and self.task is None:
            self.pay()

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

    async def balance(self) -> float:
        """Read how much more the buyer can pay, which may be infinite."""
        return await spendable(self._payments, self._speaker, self.terms)

    async def _pay(self) -> None:
        try:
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
        return self._channel is not None and self.ended and not self.closed and not self.reading

    async def _pay_debt(self) -> None:
        """Pay the whole debt. If the money was spent elsewhere meanwhile, pay what is left, and raise the refusal."""
        total = self._interrupted if self._interrupted > self._sent.total else self.total
        try:
            await self._transfer(total)
        except EscrowRefused as error:
            if error.reason == Reason.OVERDRAFT:
                balance = await self._repeat(self.balance)
                if 0 < balance < total - self._sent.total:
                    await self._transfer(self._sent.total + int(balance))
            raise

    async def _transfer(self, total: int) -> None:
        self._paying = total
        if self._journal is not None:
            await self._journal.paying(self.terms.id, self._sent, total)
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
        )
