"""The hold on the escrow ledger that backs one tab.

The buyer sets money aside before the seller works, so nothing else can spend that money. It extends the hold in slices,
which leaves most of the account to other tabs. Between two payments, it confirms its bill with the proofs of a hash
chain. If the buyer dies, the seller collects the confirmed total, and releases the rest.

All commands state running totals, so it does not matter whether the buyer or the seller comes first.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from math import inf
from weakref import WeakKeyDictionary

from .._lowlevel import Speaker, node_local
from ..errors import EscrowRefused
from ..market._model import Reason
from ..market.escrow import Collect, EscrowClient, Reserve
from ..market.escrow._hash_chain import HashChain, next_step
from ._model import TabTerms
from ._payments import hold_name, transaction_id

SHARE = 8
"""A slice is at most this fraction of the balance, unless one call needs more."""


class NodeHolds:
    """The holds of a node's tabs, each with its event loop. Get the instance with `node_local`."""

    def __init__(self, _bus: object) -> None:
        self.loops = WeakKeyDictionary[TabHold, asyncio.AbstractEventLoop]()


class TabHold:
    """The buyer's side of a tab's hold.

    Args:
        credit: The seller's credit, which is the usual size of a slice.
        committed: Returns the tab's bill, plus the least price of its running calls.

    Attributes:
        confirmed: The highest total that the seller can collect.
        proof: The proof of `confirmed`.
        confirm_at: The bill at which a higher total can be confirmed.
    """

    def __init__(self, speaker: Speaker, terms: TabTerms, credit: int, committed: Callable[[], int]) -> None:
        self.confirmed = 0
        self.proof = b""
        self.confirm_at = 1
        self._escrow = EscrowClient(speaker, terms.payee.ledger)
        self._terms = terms
        self._name = hold_name(terms)
        self._credit = credit
        self._committed = committed
        self._covered = 0  # the bill that is paid or held
        self._paid = 0
        self._exists = False
        self._is_open = False
        self._is_stale = False  # whether the ledger may differ from the four attributes above
        self._lock = asyncio.Lock()
        self._siblings = node_local(speaker, NodeHolds).loops
        self._siblings[self] = asyncio.get_running_loop()

    @cached_property
    def _chain(self) -> HashChain:
        return HashChain(secrets.token_bytes(32), self._terms.limit)

    def confirm(self, total: int) -> None:
        self.confirmed, self.proof = self._chain.confirm(total)
        self.confirm_at = next_step(total)

    @property
    def needs_release(self) -> bool:
        return self._is_open or self._is_stale or self._lock.locked()

    # -- setting money aside ---------------------------------------------------------------------------------------

    def covers(self, cost: int) -> bool:
        return self._committed() + cost <= self._covered

    async def extend(self, cost: int, limit: int, reserved: int = 0) -> None:
        """Return when the hold covers a part. Raises `EscrowRefused`.

        Args:
            limit: The most that the tab may still commit.
            reserved: The share of `cost` that is already committed.
        """
        with suppress(EscrowRefused):
            await self._extend(cost - reserved, limit, reserved)
            return
        # The lock is free here, because two tabs may ask each other at once.
        for other, loop in list(self._siblings.items()):
            if other is not self and loop is asyncio.get_running_loop() and other._account == self._account:
                await other._shrink()
        await self._extend(cost - reserved, limit, reserved)

    @property
    def _account(self) -> tuple[str, str]:
        return self._terms.payee.ledger, self._terms.payer

    async def _extend(self, cost: int, limit: int, reserved: int) -> None:
        async with self._lock:
            while not self.covers(cost):
                if self._is_stale:
                    await self._read()
                    continue
                balance = await self._balance()
                committed = self._committed()
                left = self._covered + balance - committed
                if left < cost:
                    raise EscrowRefused(
                        f"the next part from {self._terms.seller!r} costs {cost + reserved} ticks, but account "
                        f"{self._terms.payer!r} has only {max(0, left + reserved)} left. Deposit money, and call "
                        "again",
                        reason=Reason.OVERDRAFT,
                    )
                # Slices grow with the bill, so that a long tab needs few transactions.
                extra = min(max(self._credit, committed // SHARE), left / SHARE, limit)
                await self._reserve(committed + max(cost, int(extra)))

    async def _shrink(self) -> None:
        """Return the money that no call needs yet to the account."""
        async with self._lock:
            if self._is_open and self._covered > (committed := self._committed()):
                self._covered = committed
                await self._reserve(committed)

    async def _reserve(self, total: int) -> None:
        """Set the hold's total. If the account or the hold has changed meanwhile, the hold is left stale."""
        terms = self._terms
        command = Reserve(
            hold=self._name,
            payer=terms.payer,
            payee=terms.payee.account,
            total=total,
            collector=terms.seller,
            anchor=self._chain.anchor,
        )
        self._is_stale = True
        try:
            # The account's statement shows the first id, which is the name that `EscrowClient.refund` needs.
            await self._escrow.do(f"tab-{secrets.token_hex(16)}" if self._exists else self._name, command)
        except EscrowRefused as error:
            if error.reason != Reason.OVERDRAFT:
                raise
        else:
            self._covered = total
            self._exists = True
            self._is_open = True
            self._is_stale = False

    async def _balance(self) -> float:
        account = await self._escrow.account(self._terms.payer)
        return inf if account is None or account.issuer else account.balance

    async def _read(self) -> None:
        if (held := await self._escrow.held(self._name)) is not None:
            self._covered = held.paid + held.balance
            self._paid = held.paid
            self._exists = True
            self._is_open = not held.ended_by
        self._is_stale = False

    async def resume(self) -> bool:
        """Read the hold of an earlier process, and return whether it exists."""
        await self._read()
        return self._exists

    # -- paying ----------------------------------------------------------------------------------------------------

    async def pay(self, total: int, *, release: bool) -> int:
        """Raise the payments to `total`, and return all that the seller has received. The call may be repeated."""
        async with self._lock:
            if self._is_stale:
                await self._read()
            if not self._exists:
                return 0
            command = Collect(hold=self._name, total=total, release=release)
            await self._escrow.do(transaction_id(self._terms, f"{total}.{release}"), command)
            self._paid = max(self._paid, total)
            if release:
                self._covered = self._paid
                self._is_open = False
            if release and self.confirmed > total:  # The seller may have collected more than the buyer wants to pay.
                await self._read()
            return self._paid
