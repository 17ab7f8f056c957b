"""The share of a budget that one process holds: calls take their part of it in memory. Pure.

All processes change one account, by compare-and-set. Each reserves there what its calls may cost, and some more if it
makes many of them; each settles what they did cost, and gives back the rest. So an account is as small after a million
calls as after one. Invariant: as long as no call costs more than its maximum, what was spent and what is reserved is
never more than the limit. What a killed process had reserved stays reserved.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from dataclasses import dataclass, replace
from math import inf

from ._model import LARGEST, Account, Hold


@dataclass(frozen=True, slots=True)
class Settlement:
    """A change of an account.

    Attributes:
        account: the account as it should be.
        top: what the share may spend after it: see `Share`.
        possible: the greatest cost of a call that may still find room, now or when others give something back.
        warns: whether 80 % are spent, for the first time.
        warns_at: the value of `Share.used` from which on they are.
    """

    account: Account
    top: int
    possible: int
    warns: bool
    warns_at: float


class Share:
    """What one process holds of an account. `used` and `top` count from its beginning, and `used` is never set back, so
    that it does no harm if nobody knows whether a change was stored.

    Args:
        me: the process, and what tells this share from others.

    Attributes:
        id: of its `Hold`.
        used: what its calls have cost.
        going: what calls that go on may cost beyond that.
        top: `used` and `going` together may reach this.
        settled: `used` at the last change that may have been stored.
        warns_at: when `used` reaches this, a warning is due.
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
        self._unsure = False  # whether the last change was stored

    @property
    def at_rest(self) -> bool:
        """Whether there is nothing to settle or to give back."""
        return not self._unsure and self.settled == self.used and self.top <= self.used + self.going

    def take(self, most: int) -> bool:
        """Keeps room for a call that costs `most` at most, if there is so much."""
        if self.used + self.going + most > self.top:
            return False
        self.going += most
        return True

    def end(self, most: int, cost: int) -> None:
        """So much of the room is not needed any more, and `cost` was spent: of a call, or of a part of it."""
        self.going -= most
        self.used += cost

    def settle(
        self, account: Account, limit: int, waiting: Sequence[int], gone: Container[str] = (), *, ahead: bool = True
    ) -> Settlement:
        """Settles what was spent, and reserves what is needed now.

        Args:
            account: as it is stored.
            limit: the budget's. Another process may go by another one.
            waiting: the maximum costs of calls for which there is no room yet.
            gone: the ids of shares whose processes have ended.
            ahead: whether to reserve something for calls to come, too.
        """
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
        if ahead:  # who spends much need not ask for each call
            reserved += max(0, min(2 * new, (room - wanted) // 10))
        if reserved:
            others.append(replace(self._me, settled=self.used, reserved=reserved))
        alert = -(-limit * 4 // 5)  # 80 %, rounded up
        warns = limit > account.warned and spent >= alert
        return Settlement(
            replace(account, limit=limit, spent=spent, warned=limit if warns else account.warned, holds=tuple(others)),
            top=self.used + reserved,
            possible=limit - spent - sum(hold.reserved for hold in others if hold.id in gone),
            warns=warns,
            warns_at=inf if warns or limit <= account.warned else self.used + alert - spent,
        )

    def changes(self, account: Account, settlement: Settlement) -> bool:
        """Whether the account has to be written. That is also so where it only seems to allow more than is known here:
        what was read may be out of date, and only a write proves it."""
        return settlement.account != account or settlement.top > self.top

    def writing(self, settlement: Settlement) -> None:
        """The change is about to be stored: until that is known, only what is reserved in any case may be used."""
        self.top = min(self.top, settlement.top)
        self._before, self.settled, self._unsure = self.settled, self.used, True

    def refused(self) -> None:
        """It was not stored, as another process has changed the account."""
        self.settled = self._before

    def stored(self, settlement: Settlement) -> None:
        """It is stored, or it changes nothing."""
        self.top, self.warns_at, self._unsure = settlement.top, settlement.warns_at, False


def allowed(before: Account, after: Account, limit: int, holder: str) -> Account:
    """The account to store when another process asks to replace `before` by `after`. It may add to what was spent, and
    reserve what is left, all for itself.

    Args:
        limit: the budget's. The other process may go by a former one.
        holder: the node that asks. The ids of its shares begin with its name and a slash.

    Raises:
        ValueError: it asks for anything else.
        OverflowError: so much is not left.
    """
    others, kept = (
        [hold for hold in account.holds if not (hold.node == holder and hold.id.startswith(f"{holder}/"))]
        for account in (before, after)
    )
    if (before.unit, before.scope, others) != (after.unit, after.scope, kept):
        raise ValueError("it changes what others have reserved, or what the account is for")
    if not before.spent <= after.spent <= LARGEST:
        raise ValueError("it takes back what was spent")
    if after.spent + after.reserved > limit:  # some call may have cost more than its maximum
        by_others = sum(hold.reserved for hold in others)
        if grows(before, after) or (after.limit > limit and after.reserved > by_others):
            raise OverflowError
    return replace(after, limit=limit, warned=min(after.warned, max(before.warned, limit)))


def grows(before: Account, after: Account) -> bool:
    """Whether more is reserved than before."""
    return after.reserved > before.reserved
