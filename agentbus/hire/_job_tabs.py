"""The tabs of one job, which together never lock more than the job's limit.

If the payment method locks funds, each provider gets a tab for a share of the limit, and a new tab when it has spent
that share. Half of the limit is held back at first, because the share of a provider that dies stays locked.

Invariant: the limits of all tabs, minus the funds that providers have released, are at most the job's limit.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import count

from .._concurrency._backoff import backoff_s
from .._concurrency._tasks import spawn
from ..agents._handler_context import Context
from ..errors import AgentBusError, ChainFailed
from ..runtime._node import Node
from ._job_journal import JobJournal
from ._model import Listing
from ._payments import Payments
from ._tab import Tab

# pyright: reportPrivateUsage=false

TAKE_BACK_S = 120.0
"""Seconds for which a job that has no funds left waits for a provider to release some."""


def price_of(listing: Listing) -> int:
    return listing.call + listing.part


class JobTabs:
    """Opens, replaces and closes the tabs of a job with `size` chunks.

    Attributes:
        locks_funds: Whether a provider needs `fund` before it can get work.
        offers: The listing of each provider that has joined the job.
    """

    def __init__(
        self,
        speaker: Node | Context,
        size: int,
        limit: int,
        payments: Payments | None,
        journal: JobJournal | None = None,
    ) -> None:
        self.locks_funds = bool(getattr(payments, "locks_funds", False))
        self._speaker = speaker
        self.offers: dict[str, Listing] = {}
        self.journal = journal
        self._paid_earlier = 0
        self._size = size
        self._limit = self._free = limit
        self._payments = payments
        self._current: dict[str, Tab] = {}
        self._closing: dict[Tab, asyncio.Task[None]] = {}
        self._unreleased: list[Tab] = []

    @property
    def paid(self) -> int:
        return self._paid_earlier + sum(tab.paid for tab in (*self._current.values(), *self._closing))

    @property
    def locked(self) -> int:
        """The unspent ticks in closed tabs that were not released."""
        return sum(tab.limit - tab._spent for tab in self._unreleased)

    def settle_earlier_attempts(self, cheats: list[str]) -> None:
        """Start to pay and close the tabs that the journal shows as open."""
        for stored in self.journal.tabs.values() if self.journal else ():
            if stored.opening is None:
                self._paid_earlier += stored.confirmed.total
                self._free -= stored.confirmed.total
                continue
            listing, terms, acknowledged = stored.opening
            tab = self._new_tab(listing, max(1, terms.limit))
            tab._spent = stored.paying if listing.agent in cheats else stored.bill
            tab._tabs[terms.id] = tab._buyer_tab(terms, listing.credit, acknowledged=acknowledged)
            tab._tabs[terms.id].resume(stored.confirmed, stored.paying, tab._spent)
            self._close(tab)
            if self.locks_funds and stored.bill:  # An unused tab may have locked nothing, and never show a release.
                self._free -= tab.limit
                self._unreleased.append(tab)

    def join(self, listing: Listing) -> None:
        """Use this listing for the further runs at an idle provider."""
        self._retire(listing.agent)
        self.offers[listing.agent] = listing

    def _new_tab(self, listing: Listing, limit: int) -> Tab:
        tab = Tab(self._speaker, listing, limit, self._payments)
        tab._journal = self.journal
        return tab

    def ready(self, name: str) -> bool:
        """Whether a provider can be paid for another run."""
        return not self.locks_funds or name in self._current

    def allocate(self, name: str) -> Tab | None:
        """Set a share aside, and return its tab for `fund`. Returns None if too little of the limit is free."""
        price = price_of(self.offers[name])
        runs = min(max(1, self._limit // (2 * len(self.offers) * price)), self._size, self._free // price)
        if runs < 1:
            return None
        self._free -= runs * price
        tab = self._new_tab(self.offers[name], runs * price)
        tab._reopens = False
        return tab

    async def fund(self, tab: Tab) -> None:
        """Lock the share of a tab, and wait until the provider has checked it."""
        try:
            await tab._open()
            await (await tab._usable()).settle()
        except BaseException as error:
            if not tab._tabs or (isinstance(error, ChainFailed) and not error.retryable):  # Nothing was locked.
                self._free += tab.limit
            else:
                self._unreleased.append(tab)
            self._close(tab)
            raise
        self._current[tab.listing.agent] = tab

    async def tab(self, name: str) -> Tab:
        """Return the tab for a run at a provider that is `ready`."""
        if name not in self._current:
            self._current[name] = self._new_tab(self.offers[name], self._limit)
            await self._current[name]._open()
        return self._current[name]

    def run_ended(self, name: str, *, retire: bool) -> None:
        """Close a provider's tab if its share is spent, or if the tab is of no more use."""
        tab = self._current.get(name)
        if self.locks_funds and tab is not None and (retire or tab._spent >= tab.limit):
            self._retire(name)

    def _retire(self, name: str) -> None:
        if (tab := self._current.pop(name, None)) is not None:
            self._close(tab)
            if self.locks_funds and tab._spent < tab.limit:
                self._unreleased.append(tab)

    def stop_paying(self, name: str) -> None:
        if name in self._current:
            self._current[name]._stop_paying()

    def _close(self, tab: Tab) -> None:
        self._closing[tab] = spawn(
            self._pay_and_record(tab), f"close the tab with {tab.listing.agent}", expected=Exception
        )

    async def _pay_and_record(self, tab: Tab) -> None:
        try:
            await tab._close()
        finally:
            for each in tab._tabs.values():
                if self.journal is not None and each.settled:
                    self.journal.closed(each.terms.id, each.payment.total)

    async def take_back(self) -> bool:
        """Close all tabs while no run is under way. Return whether a provider has released unspent funds."""
        for name in list(self._current):
            self.run_ended(name, retire=True)
        before, steps = self._free, count()
        with suppress(TimeoutError):
            async with asyncio.timeout(TAKE_BACK_S):
                while self._unreleased and self._free == before:
                    await asyncio.sleep(backoff_s(next(steps), 0.05, 1.0))
                    for tab in list(self._unreleased):
                        with suppress(AgentBusError):  # The chain is asked again.
                            await self._count_released(tab)
        return self._free > before

    async def _count_released(self, tab: Tab) -> None:
        if tab._channel is None:  # Other payment methods do not report a release.
            collected = tab._spent if self._closing[tab].done() else None
        else:
            collected = await tab._channel._settled(next(iter(tab._tabs.values())).terms)
        if collected is not None:
            self._unreleased.remove(tab)
            self._free += tab.limit - collected

    async def close(self) -> None:
        """Pay and close all tabs. A failure is only logged, because the job's results are worth more."""
        while self._current:
            self._close(self._current.popitem()[1])
        outcomes = await asyncio.gather(*self._closing.values(), return_exceptions=True)
        for tab, error in zip(self._closing, outcomes, strict=True):
            if error is not None:
                self._speaker.log.error("could not pay a provider", provider=tab.listing.agent, error=str(error))
