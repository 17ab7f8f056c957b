"""The buyer's account with one process of a seller: what has arrived, and what is paid.

Payments run in a background task, so calls continue while the ledger commits. Only one payment is under way at a time.
A payment whose outcome is unknown is repeated unchanged before any other.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import count
from typing import Protocol

from .. import _upward as upward
from .._backoff import backoff_s
from ..agents._request_and_gather import Speaker
from ..errors import AgentBusError
from ..messaging._sending_port import Port
from ..messaging._serialization import Cause
from ..peers import PeerView
from ._codec import TabUpdate
from ._model import Payment, TabTerms
from ._payments import Payments

# pyright: reportPrivateUsage=false


class TabSpeaker(Speaker):
    """Sends on behalf of a node or a context.

    Args:
        tag: Names the tab of a request. Without a tag the speaker has no deadline, because a buyer must be able to pay
            after the deadline of the request that it is handling.
    """

    __slots__ = ("_speaker", "_tag")

    def __init__(self, speaker: Speaker, tag: str = "") -> None:
        self._speaker = speaker
        self._tag = tag

    def _port(self) -> Port:
        return self._speaker._port()

    def _peers(self) -> PeerView:
        return self._speaker._peers()

    def _logger(self) -> upward.FilteringBoundLogger:
        return self._speaker._logger()

    def _cause(self) -> tuple[int, Cause | str]:
        hops, cause = self._speaker._cause()
        if not self._tag:
            return hops, cause
        return hops, Cause("", "", None, cause, self._tag) if isinstance(cause, str) else cause._replace(tab=self._tag)

    def _remaining_s(self) -> float | None:
        return self._speaker._remaining_s() if self._tag else None


class OpenCall(Protocol):
    def _count_unread(self) -> None:
        """Count the parts that have arrived but were not read yet."""
        ...

    def _interrupt(self, error: Exception) -> None:
        """Make a reader that waits for the next part raise the error."""
        ...


class BuyerTab:
    """The buyer's side of a tab.

    Attributes:
        total: The price of all parts that were counted.
        arrived: The share of `total` that is for calls that have ended.
        calls: The number of calls that were started.
        reading: The calls that have not ended, by number.
        payment: The latest confirmed payment.
        failure: The error of the latest attempt to pay, or None if that attempt succeeded.
        refused: Whether that error is final.
        replicated: Whether the tab is known to be one of several, because several processes host the seller.
    """

    def __init__(self, speaker: Speaker, payments: Payments, terms: TabTerms, credit: int) -> None:
        self.terms = terms
        self.total = self.arrived = self.calls = 0
        self.reading: dict[int, OpenCall] = {}
        self.payment = Payment()
        self.failure: Exception | None = None
        self.refused = self.replicated = False
        self.task: asyncio.Task[None] | None = None
        self._speaker = speaker
        self._payments = payments
        self._half = max(1, credit // 2)
        self._wanted = 0  # the total that must be paid, whatever the size of the debt
        self._paying = 0  # the total of the payment that is under way
        self._stopped = False

    def add(self, cost: int) -> None:
        """Count a part, and start a payment if half of the credit is owed."""
        self.total += cost
        if self.total - self._paying >= self._half and self.task is None:
            self.pay()

    def pay(self) -> None:
        """Start to pay all that is owed, and to send an update."""
        self._wanted = self.total
        if self.task is None:
            self.task = asyncio.get_running_loop().create_task(self._pay(), name=f"pay {self.terms.seller}")

    def stop_paying(self) -> None:
        """Start no further payment. A payment that is under way is completed, so that its outcome is known."""
        self._stopped = True

    async def settle(self) -> None:
        """Pay all that is owed. Raises the error of a refused payment."""
        self.pay()
        while self.task is not None:
            await asyncio.wait([self.task])
        if self.failure is not None:
            raise self.failure

    async def _pay(self) -> None:
        try:
            if not self._due():
                await self.report()  # a demand may mean that the last update was lost
            while self._due():
                self._paying = self.total
                self.payment = await self._transfer(self._paying)
                self.failure, self.refused = None, False
                await self.report()
        except Exception as error:  # raised to the tab's user
            self.failure, self.refused, self._paying = error, True, self.payment.total
            for call in self.reading.values():
                call._interrupt(error)
        finally:
            self.task = None

    def _due(self) -> bool:
        paid = self.payment.total
        return not self._stopped and (self._wanted > paid or self.total - paid >= self._half)

    async def _transfer(self, total: int) -> Payment:
        steps = count()
        while True:
            try:
                return await self._payments.pay(self._speaker, self.terms, self.payment, total)
            except AgentBusError as error:
                if not error.retryable:
                    raise
                self.failure = error
            await asyncio.sleep(backoff_s(next(steps), 0.1, 2.0))

    async def report(self, *, opened: bool = False, closed: bool = False) -> None:
        """Send an update to all processes of the seller. If it is lost, the seller asks again when it needs to."""
        update = TabUpdate(
            id=self.terms.id,
            calls=self.calls,
            open=list(self.reading),
            arrived=self.arrived,
            payment=self.payment.number,
            total=self.payment.total,
            proof=self.payment.proof,
            closed=closed,
            payer=self.terms.payer if opened or closed else "",
        )
        with suppress(AgentBusError):
            await self._speaker.publish(update, topic=self.terms.seller)
