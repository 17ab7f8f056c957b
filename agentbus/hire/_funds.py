"""Keep a tab's bill within the money in the buyer's account.

The escrow ledger locks nothing, and refuses a whole payment if a single tick is missing. The buyer therefore reads its
balance when it opens a tab. It reads the balance again only when the bill reaches that amount, so that a deposit counts
and an ordinary call needs no query.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection

from ..errors import EscrowRefused
from ..market._model import Reason
from ._buyer import BuyerTab


class Funds:
    """The money that a buyer has for one seller.

    Args:
        tabs: A live view of the tabs with the seller's processes, which are all paid from one account.

    Attributes:
        total: The largest bill that the account is known to cover, including the part that is already paid.
    """

    def __init__(self, tabs: Collection[BuyerTab]) -> None:
        self.total: float = 0
        self._tabs = tabs
        self._refreshing = asyncio.Lock()
        self._refreshes = 0  # the number of completed refreshes

    async def refresh(self) -> None:
        """Pay all debts, and read the balance. Concurrent calls share one result."""
        refreshes = self._refreshes
        async with self._refreshing:
            while refreshes == self._refreshes:
                for tab in [tab for tab in self._tabs if tab.unconfirmed]:
                    await tab.settle()
                paid = self._paid()
                self.total = paid + await next(iter(self._tabs)).balance()
                # The total is too low if the balance already lacks a payment that has started meanwhile.
                if paid == self._paid() and not any(tab.task and tab.unconfirmed for tab in self._tabs):
                    self._refreshes += 1

    def check(self, committed: int, cost: int) -> None:
        """Raise `EscrowRefused` unless the account covers `cost` in addition to the `committed` ticks."""
        if committed + cost > self.total:
            terms = next(iter(self._tabs)).terms
            raise EscrowRefused(
                f"the next part from {terms.seller!r} costs {cost} ticks, but account {terms.payer!r} has only "
                f"{max(0, self.total - committed)} left. Deposit money, and call again",
                reason=Reason.OVERDRAFT,
            )

    def _paid(self) -> int:
        return sum(tab.payment.total for tab in self._tabs)
