"""Signs the payments of a node's own budgets, and checks them when they come back from whoever works for them.

Only the node that has signed a payment reads the signature, so nobody has to know whose key it is. What is signed:

* the budget and its owner, so that nobody spends one that was not given to him;
* the turn, for a budget of turns: otherwise one payment would pay for any number of turns;
* the hour. A payment holds for as long as the account is kept that it pays from, a day or 30. Older ones would open
  that account anew, with all of its limit.

No message is signed. A payment also pays for what follows from the message, so whoever gets it could present it for
other work anyway. All payments of an hour from a budget of an agent, session or team are equal, and share one
reservation.
"""

from __future__ import annotations

import json
from hmac import compare_digest
from itertools import count

from ...content._attestation import attester_of
from ...errors import Unauthorized
from ...messaging._budget_references import Payment
from ...messaging._bus import Bus
from ._keys import SESSION_S, TURN_S
from ._model import Terms

DOMAIN = b"agentbus payment v1\0"
HOUR_S = 3600


class Signer:
    """One node's. Where frames are not signed, nothing is.

    Args:
        bus: the node's.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._numbers = count(1)

    def signed(self, payment: Payment, terms: Terms) -> Payment:
        """The payment with its signature."""
        turn = ""
        if terms.per == "turn":  # the first message of a chain has no id yet
            turn = payment.turn or f"{payment.owner}:{self._bus.epoch}:budget-{next(self._numbers)}"
        since_s = int(self._now_s()) // HOUR_S * HOUR_S
        payment = payment._replace(turn=turn, keeper=self._bus.node, since_s=since_s)
        return payment._replace(signature=self._signature(payment))

    def check(self, payment: Payment, terms: Terms) -> None:
        """Raises `Unauthorized` if this node has not signed the payment."""
        same = bool(payment.turn) is (terms.per == "turn")
        if not same or not compare_digest(self._signature(payment), payment.signature):
            raise Unauthorized(
                f"budget {payment.name!r} of {payment.owner!r}: it does not pay for this, as node {self._bus.node!r}"
                " has not signed that with its present key"
            )

    def check_time(self, payment: Payment, terms: Terms) -> None:
        """Raises `Unauthorized` if the payment is too old for more calls. What was spent may be settled later."""
        lasts_s = TURN_S if terms.per == "turn" else SESSION_S
        if self._now_s() >= payment.since_s + HOUR_S + lasts_s:
            raise Unauthorized(
                f"budget {payment.name!r} of {payment.owner!r}: it was set {lasts_s / 86400:.0f} days ago or before,"
                " and does not pay for this any more"
            )

    def _signature(self, payment: Payment) -> bytes:
        """Ed25519 gives the same signature each time, so that making it again checks it."""
        attester = attester_of(self._bus.guard)
        if attester is None:
            return b""
        return attester.sign(DOMAIN + json.dumps([self._bus.subjects.realm, *payment[:-1]]).encode())

    def _now_s(self) -> float:
        return self._bus.clock_us() / 1e6
