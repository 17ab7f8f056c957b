"""The accounting of one process's share of a budget. Pure.

All processes change one account by compare-and-set. Each process reserves what its calls could cost, and somewhat more
if it makes many calls. It later settles the actual cost and releases the rest. An account is therefore as small after a
million calls as after one.

Invariant: as long as no call exceeds its maximum cost, the sum of spent and reserved amounts never exceeds the limit.
The reservation of a killed process is therefore charged in full.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from dataclasses import dataclass, replace
from math import inf

from ._model import LARGEST, Account, Hold

MOST_ORPHANS = 64
"""The number of charged reservations that an account remembers, so that an operator can refund them."""


@dataclass(frozen=True, slots=True)
class AccountUpdate:
    """A planned change of an account.

    Attributes:
        account: The new account.
        top: The value of `BudgetShare.top` after the change.
        possible: The highest cost that could still be reserved, now or after other processes release theirs.
        warns: Whether spending has reached 80 % for the first time.
        warns_at: The value of `BudgetShare.used` at which spending reaches 80 %.
    """

    account: Account
    top: int
    possible: int
    warns: bool
    warns_at: float


class BudgetShare:
    """One process's share of an account.

    `used` and `top` are totals since the share was created, and `used` is never reset. A write with an unknown outcome
    therefore does no harm.

    Args:
        me: Identifies the process and the share.

    Attributes:
        id: The id of the share's `Hold`.
        used: The cost of the finished calls.
        going: The maximum additional cost of the running calls.
        top: The upper bound for the sum of `used` and `going`.
        settled: The value of `used` at the last change that may have been stored.
        warns_at: The value of `used` at which a warning is due.
    """

    def __init__(self, me: Hold) -> None:
        self._me = me
        self.id = me.id
        self.used = 0
        self.going = 0
        self.top = 0
        self.settled = 0
        self.warns_at = inf
        self._before = 0
        self._unsure = False  # True if the outcome of the last write is unknown

    @property
    def at_rest(self) -> bool:
        """Whether there is nothing to settle or release."""
        return not self._unsure and self.settled == self.used and self.top <= self.used + self.going

    def take(self, most: int) -> bool:
        """Set aside `most` for a call, and return whether the share had enough."""
        if self.used + self.going + most > self.top:
            return False
        self.going += most
        return True

    def end(self, most: int, cost: int) -> None:
        """Release `most` and charge `cost`, for a call or a part of a call."""
        self.going -= most
        self.used += cost

    def settle(
        self, account: Account, limit: int, waiting: Sequence[int], gone: Container[str] = (), *, ahead: bool = True
    ) -> AccountUpdate:
        """Plan a change that settles the costs so far and reserves what is needed now.

        Args:
            account: The stored account.
            limit: The limit of the budget. Another process may use a different limit.
            waiting: The maximum costs of the calls that have no reservation yet.
            gone: The ids of the shares whose processes have ended.
            ahead: Whether to reserve for future calls too.
        """
        account = _reinstated(account, self.id)
        others = [hold for hold in account.holds if hold.id != self.id]
        mine = next((hold for hold in account.holds if hold.id == self.id), None)
        new = self.used - (self.settled if mine is None else mine.settled)
        spent = max(0, account.spent + new)
        room = limit - spent - self.going - sum(hold.reserved for hold in others)
        wanted = 0
        for most in waiting:
            if wanted + most <= room:
                wanted += most
        reserved = self.going + wanted
        if ahead:  # a busy process should not need a write for each call
            reserved += max(0, min(2 * new, (room - wanted) // 10))
        if reserved:
            others.append(replace(self._me, settled=self.used, reserved=reserved))
        alert = -(-limit * 4 // 5)  # 80 %, rounded up
        warns = limit > account.warned and spent >= alert
        return AccountUpdate(
            replace(account, limit=limit, spent=spent, warned=limit if warns else account.warned, holds=tuple(others)),
            top=self.used + reserved,
            possible=limit - spent - sum(hold.reserved for hold in others if hold.id in gone),
            warns=warns,
            warns_at=inf if warns or limit <= account.warned else self.used + alert - spent,
        )

    def changes(self, account: Account, settlement: AccountUpdate) -> bool:
        """Return whether the account must be written.

        A write is also needed if the account merely appears to allow more. The value that was read may be stale, and
        only a successful write proves that it is current. After a write with an unknown outcome, only another write
        prevents the first one from being stored later.
        """
        return self._unsure or settlement.account != account or settlement.top > self.top

    def writing(self, settlement: AccountUpdate) -> None:
        """Prepare for a write. Until its outcome is known, only the amount reserved in both cases may be used."""
        self.top = min(self.top, settlement.top)
        self._before, self.settled, self._unsure = self.settled, self.used, True

    def refused(self) -> None:
        """Record that the write failed because another process changed the account."""
        self.settled = self._before

    def stored(self, settlement: AccountUpdate) -> None:
        """Record that the write succeeded or was unnecessary."""
        self.top, self.warns_at, self._unsure = settlement.top, settlement.warns_at, False


def allowed(before: Account, after: Account, limit: int, holder: str) -> Account:
    """Check another process's request to replace `before` with `after`, and return the account to store.

    The process may increase the spent amount and change its own reservations within the limit.

    Args:
        limit: The limit of the budget. The other process may still use an earlier limit.
        holder: The requesting node. The ids of its shares start with its name and a slash.

    Raises:
        ValueError: The request changes anything else.
        OverflowError: Not enough is left.
    """
    for orphan in before.orphans:
        if orphan.node == holder and orphan not in after.orphans:
            before = _reinstated(before, orphan.id)
    others, kept = (
        [hold for hold in account.holds if not (hold.node == holder and hold.id.startswith(f"{holder}/"))]
        for account in (before, after)
    )
    if (before.unit, before.scope, others) != (after.unit, after.scope, kept):
        raise ValueError("it changes the reservations of other nodes, or the unit or scope of the account")
    if not before.spent <= after.spent <= LARGEST:
        raise ValueError("it reduces the spent amount")
    if after.spent + after.reserved > limit:  # some call may have cost more than its maximum
        by_others = sum(hold.reserved for hold in others)
        if grows(before, after) or (after.limit > limit and after.reserved > by_others):
            raise OverflowError
    return replace(after, limit=limit, warned=min(after.warned, max(before.warned, limit)), orphans=before.orphans)


def with_orphans_charged(account: Account, orphans: Container[Hold]) -> Account:
    """Charge the reservations of ended processes. A reservation that has changed since it was read is kept."""
    charged = [hold for hold in account.holds if hold in orphans]
    return replace(
        account,
        spent=account.spent + sum(hold.reserved for hold in charged),
        holds=tuple(hold for hold in account.holds if hold not in orphans),
        orphans=(*account.orphans, *charged)[-MOST_ORPHANS:],
    )


def _reinstated(account: Account, share: str) -> Account:
    """Turn the charge for a share back into its reservation, because its process was only disconnected."""
    orphan = next((hold for hold in account.orphans if hold.id == share), None)
    if orphan is None:
        return account
    return replace(
        account,
        spent=max(0, account.spent - orphan.reserved),
        holds=(*account.holds, orphan),
        orphans=tuple(hold for hold in account.orphans if hold != orphan),
    )


def grows(before: Account, after: Account) -> bool:
    """Whether more is reserved than before."""
    return after.reserved > before.reserved
