"""The `Payments` protocol, and its implementation on the escrow ledger."""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import Protocol, runtime_checkable

from .._lowlevel import Speaker
from .._support._subjects import check_name, node_of
from ..agents._handler_context import Context
from ..errors import AgentBusError, ConfigurationError, EscrowRefused
from ..market._model import Reason
from ..market.escrow import Collect, EscrowClient, Transfer
from ._model import Listing, Payee, Payment, TabTerms


class Payments(Protocol):
    """A way to pay for tabs. The buyer calls `open` and `pay`, and the seller calls the other methods.

    Each `Payment` states the running total of its tab, so the latest payment replaces all earlier ones. The methods are
    never called concurrently for the same tab.

    The seller calls an optional ``async def recover(self, ctx)`` after starting and every 5 s, to settle tabs that a
    crash or a failed `close` has left behind.

    If `open` locks funds, set ``locks_funds = True``. The seller then calls `accept` right after `open`, so that
    `close` can release the funds even if the buyer never sends a request.
    """

    async def payee(self, ctx: Context) -> Payee:
        """Return where this seller's payments go. If this raises an error, the seller fails to start."""
        ...

    async def open(self, speaker: Speaker, tab: TabTerms) -> str:
        """Check `tab.payee` and the buyer's funds, and lock funds if necessary. An error fails `hire`.

        Returns:
            A short name for the source of the money, which becomes `tab.payer`.
        """
        ...

    async def accept(self, ctx: Context, tab: TabTerms) -> float:
        """Check `tab.payer` before any work is done. The buyer receives any error.

        Returns:
            How many seconds the seller may work on this tab, or infinity. The seller calls `close` at most 40 s after
            this period ends.
        """
        ...

    async def pay(self, speaker: Speaker, tab: TabTerms, previous: Payment, total: int) -> Payment:
        """Raise the tab's payments to `total`, and return the new `Payment`.

        After a `retryable` error, the call is repeated, and must not pay twice. Any other error means that nothing was
        paid.
        """
        ...

    async def verify(self, ctx: Context, tab: TabTerms, counted: Payment, reported: Payment) -> Payment:
        """Return the latest valid payment, or `counted` if there is no newer one.

        Args:
            counted: The previous result of this method.
            reported: The buyer's latest claim, which may be false or out of date.
        """
        ...

    async def close(self, ctx: Context, tab: TabTerms, counted: Payment) -> None:
        """Collect the paid total, and release any locked funds.

        Unless it is killed, the seller calls this once per accepted tab, when the buyer leaves, the tab expires or the
        seller stops.
        """
        ...


@runtime_checkable
class ChannelPayments(Payments, Protocol):
    """Payments through locked funds, in which a total counts only when the seller has stored it.

    The seller records each tab before the buyer locks anything, so any later process of the seller can end the tab.
    """

    def _method_name(self) -> str:
        """Return a string that differs if this object cannot pay the tabs that another one has opened."""
        ...

    async def _propose(self, listing: Listing, limit: int) -> tuple[str, int]:
        """Check that the buyer can open a tab. Return the payer, and the seconds for which the funds will be locked."""
        ...

    async def _settled(self, tab: TabTerms) -> int | None:
        """Return the total that the seller has collected, or None if funds are still locked or were never locked."""
        ...

    async def _record(self, ctx: Context, tab: TabTerms, lasts_s: int | None) -> None:
        """Check the terms that the buyer proposes, and store the tab. `close` is called for each recorded tab."""
        ...

    async def _confirm(self, ctx: Context, tab: TabTerms, payment: Payment, *, closed: bool) -> bool:
        """Store a total, and whether the buyer has left. Return whether no process serves the tab any longer."""
        ...

    def _has_expired(self, tab: TabTerms) -> bool:
        """Return whether work on an accepted tab must end now, even if the time that `accept` named has not passed."""
        ...

    def _orphans(self, ctx: Context) -> dict[tuple[str, str], str]:
        """Return the payer of each open tab that `recover` has found without a process, by buyer and id."""
        ...

    async def _stop(self, ctx: Context, paid: Sequence[TabTerms], unpaid: Sequence[TabTerms]) -> None:
        """Settle the `paid` tabs quickly, in place of `close`. Leave the `unpaid` tabs open for the next start."""
        ...


@dataclass(frozen=True, slots=True)
class EscrowPayments:
    """Pays for a tab on an escrow ledger, from a hold that backs the tab. See `agentbus.market.EscrowLedger`.

    A subclass with its own `pay` decides where the money comes from, so its tabs have no hold.

    Args:
        account: The buyer's or seller's account, by default the one named after the agent or node.
    """

    account: str | None = None
    ledger: str = "escrow"

    def __post_init__(self) -> None:
        check_name(self.ledger, "ledger")
        if self.account is not None:
            check_name(self.account, "account")

    async def payee(self, ctx: Context) -> Payee:
        """See `Payments.payee`. The account must exist, and belong to the agent or its node."""
        name = self.account or ctx.me
        await self._check_payee(ctx, name, ctx.me, ctx.node)
        return Payee(self.ledger, name)

    async def open(self, speaker: Speaker, tab: TabTerms) -> str:
        """See `Payments.open`. The buyer's account must belong to the buyer, and must not be empty."""
        if tab.payee.ledger != self.ledger:
            raise ConfigurationError(
                f"{tab.seller!r} is paid on ledger {tab.payee.ledger!r}, not on {self.ledger!r}. Pay on that ledger"
            )
        await self._check_payee(speaker, tab.payee.account, tab.seller, tab.node)
        name = self.account or tab.buyer
        account = await EscrowClient(speaker, self.ledger).account(name)
        if account is None:
            text = f"the buyer has no account {name!r} on ledger {self.ledger!r}. Open and fund it with EscrowClient"
            raise EscrowRefused(text, reason=Reason.NO_SUCH_ACCOUNT)
        if account.owner != tab.buyer:
            text = f"account {name!r} belongs to {account.owner!r}, not to the buyer {tab.buyer!r}. Use another account"
            raise EscrowRefused(text, reason=Reason.NOT_YOURS)
        if name == tab.payee.account:
            raise EscrowRefused(f"account {name!r} would pay itself. Use another account", reason=Reason.TO_ONESELF)
        if account.balance <= 0 and not account.issuer:
            raise EscrowRefused(f"account {name!r} is empty. Deposit money first", reason=Reason.OVERDRAFT)
        return name

    async def accept(self, ctx: Context, tab: TabTerms) -> float:
        """See `Payments.accept`."""
        # Nothing is locked, so there is nothing to check.
        return inf

    async def pay(self, speaker: Speaker, tab: TabTerms, previous: Payment, total: int) -> Payment:
        """See `Payments.pay`. It pays a tab that has no hold, with one transfer."""
        number, escrow = previous.number + 1, EscrowClient(speaker, self.ledger)
        await escrow.transfer(transaction_id(tab, number), tab.payer, tab.payee.account, total - previous.total)
        return Payment(number, total)

    async def verify(self, ctx: Context, tab: TabTerms, counted: Payment, reported: Payment) -> Payment:
        """See `Payments.verify`.

        It reads the ledger, and so finds unreported payments too.
        """
        escrow = EscrowClient(ctx, self.ledger)
        if (held := await escrow.held(hold_name(tab))) is not None and held.payee == tab.payee.account:
            return Payment(reported.number, max(held.paid, counted.total))
        while (receipt := await escrow.receipt(transaction_id(tab, counted.number + 1))) is not None:
            sent, amount = receipt.command, 0
            if isinstance(sent, Transfer) and (receipt.by, sent.payer) == (tab.buyer, tab.payer):
                amount = sent.amount if sent.payee == tab.payee.account else 0
            counted = Payment(counted.number + 1, counted.total + amount)
            if counted.number == reported.number:
                break
        return counted

    async def close(self, ctx: Context, tab: TabTerms, counted: Payment) -> None:
        """See `Payments.close`."""
        # The seller collects the hold with `collect`, which it repeats after a failure.

    async def _check_payee(self, speaker: Speaker, name: str, seller: str, node: str) -> None:
        account = await EscrowClient(speaker, self.ledger).account(name)
        if account is None:
            raise EscrowRefused(
                f"seller {seller!r} has no account {name!r} on ledger {self.ledger!r}. Open it in the seller's "
                f"@on_start, with `await EscrowClient(ctx).open('{name}-opens', {name!r})`",
                reason=Reason.NO_SUCH_ACCOUNT,
            )
        if account.owner not in (seller, node, node_of(node)):
            raise EscrowRefused(
                f"account {name!r} belongs to {account.owner!r}, not to the seller {seller!r} or its node {node!r}. "
                "Give the seller an account of its own, with `payments = EscrowPayments(account=...)`",
                reason=Reason.NOT_YOURS,
            )


def has_hold(payments: Payments) -> bool:
    """Return whether a buyer backs its tabs with holds."""
    return isinstance(payments, EscrowPayments) and type(payments).pay is EscrowPayments.pay


async def collect(ctx: Context, tab: TabTerms, total: int, proof: bytes, *, release: bool) -> None:
    """As the seller, take a confirmed total from a tab's hold, if there is one."""
    escrow = EscrowClient(ctx, tab.payee.ledger)
    held = await escrow.held(hold_name(tab))
    if held is not None and held.balance and (release or total > held.paid):
        command = Collect(hold=held.id, total=total, proof=proof, release=release)
        await escrow.do(transaction_id(tab, f"collect.{total}.{release}"), command)


def may_collect_later(error: AgentBusError) -> bool:
    """Return whether a hold that could not be collected is worth another attempt."""
    return error.retryable or (isinstance(error, EscrowRefused) and error.reason == Reason.FULL)


def method_name(payments: Payments | None) -> str:
    """Name a buyer's payment method, so that a later process can check that it continues a tab in the same way."""
    payments = payments or EscrowPayments()
    if isinstance(payments, EscrowPayments):
        return f"ledger {payments.ledger}"
    if isinstance(payments, ChannelPayments):
        return payments._method_name()  # pyright: ignore[reportPrivateUsage]
    return type(payments).__name__


def hold_name(tab: TabTerms) -> str:
    return transaction_id(tab, "hold")


def transaction_id(tab: TabTerms, step: int | str) -> str:
    """Return the id of a tab's transaction. All agents can read the ledger, so one id must not reveal the next."""
    return f"tab-{hmac.digest(tab.secret, f'{tab.id}.{step}'.encode(), 'sha256')[:16].hex()}"
