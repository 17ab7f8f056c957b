"""`ChainPayments`, which pays for tabs through one-way payment channels."""

from __future__ import annotations

import asyncio
import os
from itertools import count
from math import ceil
from pathlib import Path

from .._backoff import backoff_s
from ..agents._handler_context import Context
from ..agents._request_and_gather import Speaker
from ..errors import AgentBusError, Busy, ChainFailed, ChainUnavailable, ConfigurationError, Refused, said
from ..hire import Payee, Payment, TabTerms
from ..hire._model import check_amount
from ._client import Chain, check_seconds
from ._payment_channels import RELEASE_GAS, ChannelState, TabsContract
from ._signed_totals import SignedTotals

# pyright: reportPrivateUsage=false

MARGIN_S = (120.0, 3600.0)
"""The seller reserves a quarter of a tab's remaining time for collecting, within these limits."""
SETTLE_S = 30.0
"""Seconds that the seller reserves in addition for each of its other tabs, because it settles them one at a time."""
SETTLE_GAS = 200_000
"""The gas that the seller must be able to pay for each tab."""
LAG_S = 5.0
"""Seconds for which the seller searches for a tab, because its endpoint may be behind the buyer's endpoint."""


class ChainPayments:
    """Pays for tabs in the coin of an EVM chain, through a ``tabs`` contract. See `agentbus.hire.Payments`.

    The buyer locks coins worth the tab's spending limit in the contract, which takes one transaction. To pay, the buyer
    signs the total that it owes so far and sends the signature to the seller, without using the chain. At the end, the
    seller collects the newest total in one transaction, and returns the remaining coins to the buyer in a second
    transaction.

    Args:
        chain: A client with the buyer's or the seller's key.
        address: The contract's address. The buyer and the seller must use the same address.
        folder: The folder in which the seller stores the newest signed total of each tab, so that it can still collect
            the money after a crash. The default is the path of the key file with ``.tabs`` appended. A buyer stores
            nothing.
        lasts_s: The time until a tab expires, which is the longest that the buyer's coins stay locked. It must be more
            than two minutes.
        reserve_s: The seller stops working on a tab at least this long before the tab expires, so that it has time to
            collect its money. Set it above the longest outage that the seller must survive. The seller refuses a tab
            that would expire within this time.
        tick_wei: The value of one tick (the unit of prices) in wei. The buyer and the seller must use the same value.

    Raises:
        ConfigurationError: An argument is invalid, or `chain` has no key.
    """

    locks_funds = True
    """Always True, because `open` locks the buyer's coins. See `agentbus.hire.Payments`."""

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
        self._folder = Path(f"{self._key.path}.tabs" if folder is None else folder).absolute()
        self._chain_id = 0
        self._totals: SignedTotals | None = None

    async def _ledger(self) -> str:
        """Check the contract, and return the string on which the buyer and the seller must agree."""
        self._chain_id = await self._contract.check()
        return f"chain-{self._chain_id}-{self._contract.address}-{self._tick_wei}-wei"

    def _digest(self, tab: TabTerms, total: int) -> bytes:
        return self._contract.digest(self._chain_id, self._name(tab), total * self._tick_wei)

    def _name(self, tab: TabTerms) -> bytes:
        return self._contract.name(tab.payer, tab.id)

    # -- the buyer -------------------------------------------------------------------------------------------------

    async def open(self, speaker: Speaker, tab: TabTerms) -> str:
        """See `Payments.open`. It locks coins worth the tab's spending limit in the contract."""
        if tab.payee.ledger != (ledger := await self._ledger()):
            raise ConfigurationError(
                f"{tab.seller!r} is paid on {tab.payee.ledger!r}, not on {ledger!r}. Use the seller's chain, contract "
                "and tick_wei"
            )
        seller = self._chain._checked(tab.payee.account)
        await self._contract.open(tab.id, seller, tab.limit * self._tick_wei, self._lasts_s)
        return self._key.address

    async def pay(self, speaker: Speaker, tab: TabTerms, previous: Payment, total: int) -> Payment:
        """See `Payments.pay`. It signs the total, and does not use the chain."""
        return Payment(previous.number + 1, total, self._key.sign(self._digest(tab, total)))

    # -- the seller ------------------------------------------------------------------------------------------------

    async def payee(self, ctx: Context) -> Payee:
        """See `Payments.payee`. The seller needs coins for transaction fees, and write access to `folder`."""
        ledger = await self._ledger()
        await self._chain._check_gas(SETTLE_GAS)
        folder = self._folder / f"{self._chain_id}-{self._contract.address}-{self._key.address}"
        try:
            self._totals = self._totals or SignedTotals(folder)
        except OSError as error:
            text = (
                f"the totals cannot be stored in {self._folder}: {error.strerror}. Give ChainPayments another folder="
            )
            raise ConfigurationError(text) from None
        return Payee(ledger, self._key.address)

    @property
    def _stored(self) -> SignedTotals:
        if self._totals is None:
            raise ConfigurationError(
                "this ChainPayments belongs to no running seller. Set it as the seller's `payments`"
            )
        return self._totals

    async def accept(self, ctx: Context, tab: TabTerms) -> float:
        """See `Payments.accept`. It checks the tab's seller, amount and expiry on the chain."""
        try:
            if self._chain._checked(tab.payer) != tab.payer:
                raise ConfigurationError("the address has no checksum")
        except ConfigurationError:
            raise Refused(f"{tab.seller!r} is paid on {tab.payee.ledger!r}. Hire it with ChainPayments") from None
        try:
            state = await self._confirmed_state(self._name(tab))
            left_s = state.expiry - await self._chain._now()
            await self._chain._check_gas(SETTLE_GAS * (self._stored.claimed + 1))
        except ChainFailed as error:
            ctx.log.error("could not accept a tab", buyer=tab.buyer, error=said(error))
            raise Busy(f"{tab.seller!r} cannot use the chain at the moment. Try again later") from None
        needed, least_s = tab.limit * self._tick_wei, self._reserve_s + SETTLE_S * self._stored.claimed
        if state.seller != self._key.address:
            raise Refused(f"the contract has no such tab for the seller {self._key.address}. Open a new tab")
        if state.collected or state.amount < needed:
            raise Refused(f"the tab holds {state.amount - state.collected} wei, not {needed}. Lock the whole limit")
        if left_s <= least_s:
            raise Refused(
                f"the tab expires in {max(0, left_s):.0f} s, but the seller needs {least_s:g} s to collect. Raise "
                "lasts_s, and take the coins back with `agentbus chain reclaim`"
            )
        try:
            if not self._stored.claim(self._name(tab)):
                raise Busy("the tab is being settled. Open a new tab")
        except OSError as error:
            raise Busy(f"{tab.seller!r} cannot store the tab: {error.strerror}. Try again later") from None
        return left_s - max(least_s, min(MARGIN_S[1], left_s / 4))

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
        from ._account_key import signer_of

        if not counted.total < reported.total <= tab.limit:
            return counted
        if signer_of(self._digest(tab, reported.total), reported.proof) != tab.payer:
            return counted
        try:
            await asyncio.to_thread(
                self._stored.write, self._name(tab), reported.total * self._tick_wei, reported.proof
            )
        except OSError as error:  # The total is still in memory.
            ctx.log.error("a signed total was not stored, and a crash would lose it", error=said(error))
        return reported

    async def close(self, ctx: Context, tab: TabTerms, counted: Payment) -> None:
        """See `Payments.close`. If the chain is unavailable, `recover` settles the tab later."""
        name = self._name(tab)
        try:
            await self._settle(ctx, name, *self._stored.read(name))
        except OSError as error:
            ctx.log.error("the files of a settled tab were not removed", error=said(error))
        finally:
            self._stored.unclaim(name)

    async def recover(self, ctx: Context) -> None:
        """Settle the tabs that a crash or a failed `close` has left in the folder. The seller calls this every 5 s."""
        try:
            for name in self._stored.unclaimed():
                if self._stored.claim(name):
                    await self._recover(ctx, name)
        except (ChainUnavailable, OSError) as error:
            ctx.log.error("could not settle the tabs in the folder", error=said(error))

    async def _recover(self, ctx: Context, name: bytes) -> None:
        try:
            await self._settle(ctx, name, *self._stored.read(name))
        except ChainUnavailable:
            raise
        except AgentBusError as error:  # One bad tab must not block the others.
            ctx.log.error("could not settle a tab", tab=f"0x{name.hex()}", error=said(error))
        finally:
            self._stored.unclaim(name)

    async def _settle(self, ctx: Context, name: bytes, total: int, signature: bytes) -> None:
        """Collect `total` wei and release the rest. Steps that have already run are skipped."""
        contract = self._contract
        await contract.check()
        state = await contract.state(name)
        if total and not state.expiry:
            raise ChainFailed("the chain does not have this tab. Check that the endpoint is up to date")
        if total > state.amount:
            ctx.log.error("a tab was reclaimed before it was collected", buyer=state.buyer, wei=total - state.collected)
        elif total > state.collected:
            await contract.collect(name, total, signature)
        if state.amount > max(total, state.collected):
            await self._release(ctx, name, state.buyer)
        self._stored.remove(name)

    async def _release(self, ctx: Context, name: bytes, buyer: str) -> None:
        """Return the rest. A buyer's account may run code at the seller's expense, so it gets one cheap attempt."""
        if not await self._chain._code(buyer):
            await self._contract.send("release", name)
            return
        try:
            await self._contract.send("release", name, gas=RELEASE_GAS)
        except ChainUnavailable:
            raise
        except ChainFailed as error:
            ctx.log.warning("a tab was not released, so its buyer must reclaim it", buyer=buyer, error=said(error))
