"""What pays for messages: a budget's name, and whose it is. Pure.

A budget's name says nothing without its owner: two agents may have budgets of one name. Mostly the owner is the sender
of the first message, which is known anyway, so that nothing but the name travels.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple


class Payment(NamedTuple):
    """A budget that pays for a message, and for all that follows from it.

    Attributes:
        name: the budget's.
        owner: the agent or node that has set it; empty: the sender of the first message of the chain.
        turn: what a budget for turns takes for one turn: the id of the message that the owner handled, or one that was
            made for the payment; empty: the id of the first message of the chain.
        keeper: the node that has signed it, and keeps the budget; empty: it is not signed.
        since_s: the hour in which it was signed, seconds since 1970.
        signature: over all of that.
    """

    name: str
    owner: str = ""
    turn: str = ""
    keeper: str = ""
    since_s: int = 0
    signature: bytes = b""

    def __str__(self) -> str:
        return f"{self.name} of {self.owner}" if self.owner else self.name


Signing = Callable[[Payment], Payment]
"""Signs a payment."""


class PaymentFactory:
    """Makes one node's payments: ``bus.shared(Payments)``."""

    def __init__(self, _bus: object) -> None:
        self._signing: dict[tuple[str, str], Signing] = {}

    def sign(self, owner: str, name: str, signing: Signing) -> None:
        """Has the payments of this budget signed from now on."""
        self._signing[owner, name] = signing

    def made(self, owner: str, name: str, handled: str) -> Payment:
        """A payment for a message. `handled` is the id of the message that the owner handles; empty for none, or for
        one without an id: then the new message is the first of its chain."""
        signing = self._signing.get((owner, name))
        if signing is not None:
            return signing(Payment(name, owner, handled))
        return Payment(name, owner, handled) if handled else Payment(name)
