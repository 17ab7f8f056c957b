"""`ChainPayments`, which pays for tabs through one-way payment channels."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Generator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from itertools import count
from math import ceil, inf

from .._concurrency._backoff import backoff_s
from .._lowlevel import Speaker
from ..agents._handler_context import Context
from ..errors import Busy, ChainFailed, ChainUnavailable, ConfigurationError, UnknownTab, error_text
from ..hire import Listing, Payee, Payment, TabTerms
from ..hire._model import check_amount
from ..hire._refusals import refused
from ._client import Chain, check_seconds
from ._open_tabs import subfolder, totals_folder
from ._payment_channels import ChannelState, TabsContract
from ._settlement import Settlement
from ._signed_totals import SignedTotals, TabRecord

# pyright: reportPrivateUsage=false

MARGIN_S = (120.0, 3600.0)
"""The seller reserves a quarter of a tab's remaining time for collecting, within these limits."""
SETTLE_S = 30.0
"""Seconds that the seller reserves in addition for each of its other tabs, in case blocks are full."""
LOCK_S = 15.0
"""Seconds of a tab's lifetime that the seller expects to pass before it can accept the tab."""
OFFER_S = 60.0
"""Seconds for which a tab counts as open although its buyer has not locked coins yet."""
SETTLE_GAS = 200_000
"""The gas that the seller must be able to pay for each tab."""
LAG_S = 5.0
"""Seconds for which the seller searches for a tab, because its endpoint may be behind the buyer's endpoint."""


class ChainPayments:
    """Pays for tabs in the coin of an EVM chain, through a ``tabs`` contract. See `agentbus.hire.Payments`.

    See docs/guides/smart-contracts.md#pay-with-payment-channels. A total counts as paid when the seller has stored and
    acknowledged it.

    If the two sides differ in the chain, the contract or `tick_wei`, `hire` raises `ConfigurationError`. If the tab's
    lifetime is too short, it raises `Refused`. Nothing is locked in either case. That check allows 15 s for the buyer's
    transaction. After a slower transaction, the seller may refuse the first call, and releases the coins. The seller
    also checks that it has coins for the fees of all its open tabs. If its endpoint is more than 5 s behind the buyer's
    endpoint, calls on a new tab raise `Busy`. A seller on several machines has one key on each, so the buyer may pay
    another account than `Listing.account`.

    The seller accepts no calls in the last quarter of a tab's remaining lifetime, but at most in the last hour. This
    margin is at least `reserve_s`, plus 30 s for each other open tab of the process, which allows for full blocks.

    The seller receives at least `Tab.paid`, and exactly that amount if `hire` raises nothing. It settles a tab in these
    cases:

    * The buyer leaves the block or is cancelled. The buyer waits up to 15 s for the acknowledgement, or up to a minute
      if a payment is unconfirmed.
    * The tab is idle for ten minutes, or is about to expire. The seller first asks for payment.
    * The seller stops. It has 5 s, or the node's `drain_s` if that is longer, and settles the remaining tabs at its
      next start.
    * The seller starts again. `hire` pays, closes the old tab, and opens a new tab, whose coins may be locked before
      the old coins are released. If the buyer does not answer, the seller settles after a minute.

    If `hire` fails while it opens a tab, the buyer's `Chain` cancels that transaction before its next one. The seller
    watches for the transaction for an hour, and releases the coins if it runs. After that, the buyer must `reclaim`
    them. If the buyer's account is a contract, its code runs at the seller's expense, so the seller tries the release
    only once, with at most 100,000 gas. If that fails, the buyer must reclaim the coins too.

    With `compute`, the providers' tabs share the job's `limit`.

    A crash or an unavailable chain only delays a settlement. If the seller loses its `folder`, it loses the uncollected
    totals, although `Tab.paid` includes them, and its buyers must `reclaim` their coins. In a container, use a
    persistent volume.

    Args:
        chain: A client with the buyer's or the seller's key.
        address: The contract's address. The buyer and the seller must use the same chain and contract.
        folder: Where a seller stores each tab and its newest signed total, by default the key file's path plus
            ``.tabs``. Its processes may share the folder. A buyer stores nothing. A settled tab stays for 15 minutes,
            and is settled again if a reorganization undoes the settlement.
        lasts_s: A tab's lifetime, and so the longest that coins stay locked. It must exceed two minutes.
        reserve_s: The time before a tab's expiry that the seller reserves for collecting. It refuses tabs that expire
            sooner. Values below 120 count as 120.
        tick_wei: The value of one tick in wei.

    Raises:
        ConfigurationError: An argument is invalid, or `chain` has no key.
    """

    # The seller also reads the chain's time, and so detects an expiry within 35 s even if its own clock is behind.
    #
    # A stopping seller waits up to 1.5 s for payments, and collects all paid tabs at once. It releases the rest only if
    # the collection is confirmed within 2.5 s.
    #
    # `compute` gives each provider a tab for at most `limit` divided by twice the number of providers, but at least for
    # one run. A provider that has spent its share gets a new tab. When the whole limit is allocated, the job closes the
    # unspent tabs and uses the released coins.
    #
    # The seller checks the terms and records a tab before the buyer locks coins. Before it does any work, it reads the
    # tab from the chain, and checks the recipient, the amount and the expiry.

    locks_funds = True
    """True, because `open` locks coins."""

    def __init__(
        self,
        chain: Chain,
        address: str,
        *,
        folder: str | os.PathLike[str] | None = None,
        lasts_s: float = 86_400,
        reserve_s: float = MARGIN_S[0],
        tick_wei: int = 1,
    ) -> None:
        self._contract = TabsContract(chain, address)
        self._lasts_s = check_amount("lasts_s", ceil(check_seconds("lasts_s", lasts_s)), 1)
        if self._lasts_s <= MARGIN_S[0]:
            raise ConfigurationError(
                f"lasts_s={lasts_s} is too short, because a seller needs {MARGIN_S[0]:g} s to collect. Raise lasts_s"
            )
        self._reserve_s = max(MARGIN_S[0], check_seconds("reserve_s", reserve_s))
        self._tick_wei = check_amount("tick_wei", tick_wei, 1)
        self._chain = chain
        self._key = chain._key
        self._folder = totals_folder(chain, folder)
        self._chain_id = 0
        self._settlement: Settlement | None = None

    async def _ledger(self) -> str:
        """Check the contract, and return the string on which the buyer and the seller must agree."""
        self._chain_id = await self._contract.check()
        return f"chain-{self._chain_id}-{self._contract.address}-{self._tick_wei}-wei"

    def _digest(self, tab: TabTerms, total: int) -> bytes:
        return self._contract.digest(self._chain_id, self._name(tab), total * self._tick_wei)

    def _name(self, tab: TabTerms) -> bytes:
        return self._contract.name(tab.payer, tab.id)

    # -- the buyer -------------------------------------------------------------------------------------------------

    def _method_name(self) -> str:
        return f"contract {self._contract.address}, account {self._key.address}, tick_wei {self._tick_wei}"

    async def _check_ledger(self, seller: str, wanted: str) -> None:
        if wanted != (ledger := await self._ledger()):
            raise ConfigurationError(
                f"{seller!r} is paid on {wanted!r}, not on {ledger!r}. Use the seller's chain, contract and tick_wei"
            )

    async def _propose(self, listing: Listing, limit: int) -> tuple[str, int]:
        await self._check_ledger(listing.agent, listing.ledger)
        await self._chain._check_coins(limit * self._tick_wei)
        return self._key.address, self._lasts_s

    async def _settled(self, tab: TabTerms) -> int | None:
        try:
            state = await self._contract.state(self._name(tab), confirmed=self._chain.confirmations > 1)
        except ChainFailed:  # The caller asks again.
            return None
        return state.collected // self._tick_wei if state.expiry and state.amount == state.collected else None

    async def open(self, speaker: Speaker, tab: TabTerms) -> str:
        """See `Payments.open`. It locks coins worth the tab's spending limit in the contract."""
        await self._check_ledger(tab.seller, tab.payee.ledger)
        seller = self._chain._checked(tab.payee.account)
        await self._contract.open(tab.id, seller, tab.limit * self._tick_wei, self._lasts_s)
        return self._key.address

    async def pay(self, speaker: Speaker, tab: TabTerms, previous: Payment, total: int) -> Payment:
        """See `Payments.pay`. It signs the total, and sends no transaction."""
        if not self._chain_id:  # An earlier process has opened the tab.
            await self._check_ledger(tab.seller, tab.payee.ledger)
        return Payment(previous.number + 1, total, self._key.sign(self._digest(tab, total)))

    # -- the seller ------------------------------------------------------------------------------------------------

    async def payee(self, ctx: Context) -> Payee:
        """See `Payments.payee`. The seller needs coins for transaction fees, and write access to `folder`."""
        ledger = await self._ledger()
        await self._chain._check_gas(SETTLE_GAS)
        folder = self._folder / subfolder(self._contract, self._chain_id)
        try:
            self._settlement = self._settlement or Settlement(self._contract, SignedTotals(folder))
        except OSError as error:
            text = (
                f"the totals cannot be stored in {self._folder}: {error.strerror}. Give ChainPayments another folder="
            )
            raise ConfigurationError(text) from None
        return Payee(ledger, self._key.address)

    @property
    def _tabs(self) -> Settlement:
        if self._settlement is None:
            raise ConfigurationError(
                "this ChainPayments belongs to no running seller. Set it as the seller's `payments`"
            )
        return self._settlement

    def _check_payer(self, tab: TabTerms) -> None:
        with suppress(ConfigurationError):
            if self._chain._checked(tab.payer) == tab.payer:
                return
        raise refused("terms", f"{tab.seller!r} is paid on {tab.payee.ledger!r}. Hire it with ChainPayments")

    def _check_time(self, left_s: float, others: int, lock_s: float = 0.0) -> float:
        """Return the seconds that the seller needs to collect. Raises `Refused` if a tab has no more than that."""
        alone_s = lock_s + self._reserve_s
        least_s = alone_s + SETTLE_S * others
        text = f"the tab expires in {max(0, left_s):.0f} s, but the seller needs"
        remedy = "lasts_s of the buyer's ChainPayments"
        if left_s <= alone_s:
            raise refused("terms", f"{text} {alone_s:g} s to collect. Raise {remedy}")
        if left_s <= least_s:
            text += f" {least_s:g} s to collect, because it has {others} other tabs"
            raise refused("crowded", f"{text}. Try again later, or raise {remedy}")
        return least_s

    @contextmanager
    def _own_failures(self, ctx: Context, tab: TabTerms) -> Generator[None]:
        """Report a failure of the seller's endpoint, account or disk as the seller's own."""
        try:
            yield
        except (ChainFailed, OSError) as error:
            ctx.log.error("could not accept a tab or a payment", buyer=tab.buyer, error=error_text(error))
            what = "use the chain" if isinstance(error, ChainFailed) else "store the tab"
            raise Busy(f"{tab.seller!r} cannot {what} at the moment. Try again later") from None

    async def _record(self, ctx: Context, tab: TabTerms, lasts_s: int | None) -> None:
        self._check_payer(tab)
        name = self._name(tab)
        with self._own_failures(ctx, tab):
            if lasts_s is not None:
                recent = sum(time.monotonic() < at + OFFER_S for at in self._tabs.offered.values())
                self._check_time(lasts_s, len(self._tabs.served) + recent, LOCK_S)
                self._tabs.offered[name] = time.monotonic()
            try:
                if lasts_s is not None:
                    await self._chain._check_gas(SETTLE_GAS * (len(self._tabs.served) + 1))
                await asyncio.to_thread(self._tabs.folder.write_record, name, _new_record(tab))
            except BaseException:
                self._tabs.offered.pop(name, None)
                raise

    async def accept(self, ctx: Context, tab: TabTerms) -> float:
        """See `Payments.accept`. It checks the tab's seller, amount and expiry on the chain."""
        self._check_payer(tab)
        name, folder = self._name(tab), self._tabs.folder
        with self._own_failures(ctx, tab):
            await self._chain._check_gas(SETTLE_GAS * (len(self._tabs.served) + 1))
            if not folder.claim(name):
                raise UnknownTab("the tab is being settled. Open a new tab")
            try:
                record = folder.record(name) or _new_record(tab)
                if record.closed:
                    raise UnknownTab("the tab is closed. Open a new tab")
                work_s, until = await self._working_time(name, wei := tab.limit * self._tick_wei)
                await asyncio.to_thread(folder.write_record, name, replace(record, wei=wei, until=until))
            except BaseException:
                folder.unclaim(name)
                raise
        self._tabs.served[name] = until
        self._tabs.offered.pop(name, None)
        return work_s

    async def _working_time(self, name: bytes, wei: int) -> tuple[float, float]:
        """Check a tab on the chain. Return the seconds of work, and the time at which they end."""
        state = await self._confirmed_state(name)
        if not state.expiry:
            raise Busy("the seller's endpoint does not show the tab yet, and may be behind the chain. Try again later")
        if state.seller != self._key.address:
            raise refused("terms", f"the contract has no such tab for the seller {self._key.address}. Open a new tab")
        if state.collected or state.amount < wei:
            raise refused(
                "terms", f"the tab holds {state.amount - state.collected} wei, not {wei}. Lock the whole limit"
            )
        left_s = state.expiry - await self._chain._now()
        margin_s = max(self._check_time(left_s, len(self._tabs.served)), min(MARGIN_S[1], left_s / 4))
        return left_s - margin_s, state.expiry - margin_s

    async def _confirmed_state(self, name: bytes) -> ChannelState:
        """Return a tab's state when its opening has enough confirmations, or an empty state if there is no such tab."""
        now, steps = asyncio.get_running_loop().time, count()
        began = now()
        while True:
            state = await self._contract.state(name)
            if not state.expiry:
                if now() >= began + LAG_S:
                    return state
            elif self._chain.confirmations == 1 or await self._contract.state(name, confirmed=True) == state:
                return state
            elif now() >= began + self._chain.timeout_s:
                raise ChainUnavailable(f"the tab did not get {self._chain.confirmations} confirmations in time")
            await asyncio.sleep(backoff_s(next(steps), 0.2, 2.0))

    async def verify(self, ctx: Context, tab: TabTerms, counted: Payment, reported: Payment) -> Payment:
        """See `Payments.verify`. It checks the signature, and stores the total in the folder."""
        if not counted.total < reported.total <= tab.limit or not self._is_signed(tab, reported):
            return counted
        name, wei, folder = self._name(tab), reported.total * self._tick_wei, self._tabs.folder
        try:
            if wei > folder.read(name)[0]:
                await asyncio.to_thread(folder.write, name, wei, reported.proof)
        except OSError as error:  # The total is still in memory, but is not acknowledged.
            ctx.log.error("a signed total was not stored, and a crash would lose it", error=error_text(error))
        return reported

    def _is_signed(self, tab: TabTerms, payment: Payment) -> bool:
        from ._account_key import signer_of

        return signer_of(self._digest(tab, payment.total), payment.proof) == tab.payer

    async def _confirm(self, ctx: Context, tab: TabTerms, payment: Payment, *, closed: bool) -> bool:
        self._check_payer(tab)
        if payment.total and not self._is_signed(tab, payment):
            raise refused("terms", f"{tab.payer} has not signed this total. Sign with the key that opened the tab")
        with self._own_failures(ctx, tab):
            wei = payment.total * self._tick_wei
            return await self._tabs.confirm(self._name(tab), tab.buyer, wei, payment.proof, closed=closed)

    async def close(self, ctx: Context, tab: TabTerms, counted: Payment) -> None:
        """See `Payments.close`. If the chain is unavailable, `recover` settles the tab later."""
        await self._tabs.close(ctx, self._name(tab))

    async def recover(self, ctx: Context) -> None:
        """Settle the tabs in the folder that are closed or abandoned. The seller calls this every 5 s."""
        await self._tabs.recover(ctx)

    def _has_expired(self, tab: TabTerms) -> bool:
        return self._tabs.now() >= self._tabs.served.get(self._name(tab), inf)

    def _orphans(self, ctx: Context) -> dict[tuple[str, str], str]:
        return {(each.buyer, each.id): each.payer for each, _ in self._tabs.orphans.values() if each.seller == ctx.me}

    async def _stop(self, ctx: Context, paid: Sequence[TabTerms], unpaid: Sequence[TabTerms]) -> None:
        await self._tabs.stop(ctx, map(self._name, paid), map(self._name, unpaid))


def _new_record(tab: TabTerms) -> TabRecord:
    return TabRecord(id=tab.id, buyer=tab.buyer, seller=tab.seller, payer=tab.payer, created=time.time())
