"""Lets other nodes charge this node's budgets in a realm with signed frames.

In such a realm, only nodes that are enrolled for the owner's name may write the owner's accounts. Other nodes compute a
change and send it to the owner's node (the keeper). The keeper stores the change if `allowed` accepts it and the
payment carries the signature of a node that has declared the budget (see `_keepers`).

The signature covers:

* The budget and its owner, so that nobody can spend a budget that was not given to them.
* The turn, for a per-turn budget. Otherwise one payment would pay for any number of turns.
* The hour. A payment is valid for as long as its account is stored, which is 1 or 30 days. An older payment would
  reopen the account with its full limit.

The message is not signed. A payment also covers the work that follows from the message, so its receiver could present
it for other work anyway. Within an hour, all payments from a budget per agent, session or team are equal, and share one
reservation.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from dataclasses import dataclass
from hmac import compare_digest
from itertools import count
from typing import TYPE_CHECKING

from ..._concurrency._tasks import OwnedTasks
from ..._lowlevel import Bus, Port
from ..._lowlevel.frames import Inbound, Payment, PaymentFactory
from ...content._provenance_signing import attester_of
from ...errors import AgentBusError, BudgetExceeded, Busy, Conflict, Refused, StorageFailed, Unauthorized
from ...transports._interface import Subscription
from ._codec import CHANGE, AccountChanged, decode, decode_change, encode
from ._keepers import read_keepers, record_keeper
from ._machine import allowed, grows
from ._model import SESSION_S, TURN_S, Account, Budget, Change, KeeperKey, Terms, place_of
from ._orphaned_reservations import OrphanedReservations
from ._remote_accounts import ANSWER_S, keeper_of

if TYPE_CHECKING:
    from ...storage import Bucket


DOMAIN = b"agentbus payment v1\0"
HOUR_S = 3600


class PaymentSigner:
    """Signs and checks the payments from a node's own budgets. Without signed frames, signatures are empty."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._numbers = count(1)

    def signed(self, payment: Payment, terms: Terms) -> Payment:
        """Return the payment with its signature."""
        turn = ""
        if terms.per == "turn":  # the first message of a chain has no id yet
            turn = payment.turn or f"{payment.owner}:{self._bus.epoch}:budget-{next(self._numbers)}"
        since_s = int(self._now_s()) // HOUR_S * HOUR_S
        payment = payment._replace(turn=turn, keeper=self._bus.node, since_s=since_s)
        return payment._replace(signature=self._signature(payment))

    def check(self, payment: Payment, terms: Terms, keepers: Sequence[KeeperKey] = ()) -> None:
        """Raise `Unauthorized` unless this node or one of the `keepers` has signed the payment."""
        same = bool(payment.turn) is (terms.per == "turn")
        is_own = compare_digest(self._signature(payment), payment.signature)
        if not same or not (is_own or self._is_signed_by(keepers, payment)):
            raise Unauthorized(
                f"budget {payment.name!r} of {payment.owner!r} does not pay for this call, because node "
                f"{payment.keeper!r} has not signed the payment with a valid key"
            )

    def check_time(self, payment: Payment, terms: Terms) -> None:
        """Raise `Unauthorized` if the payment is too old for new calls. Earlier calls can still be settled."""
        lasts_s = TURN_S if terms.per == "turn" else SESSION_S
        if self._now_s() >= payment.since_s + HOUR_S + lasts_s:
            raise Unauthorized(
                f"budget {payment.name!r} of {payment.owner!r} does not pay for this call, because the payment "
                f"was signed {lasts_s / 86400:.0f} days ago or earlier"
            )

    def _signature(self, payment: Payment) -> bytes:
        """Sign the payment. Ed25519 is deterministic, so a signature can be checked by computing it again."""
        attester = attester_of(self._bus.guard)
        if attester is None:
            return b""
        return attester.sign(self._signed_data(payment))

    def _is_signed_by(self, keepers: Sequence[KeeperKey], payment: Payment) -> bool:
        attester = attester_of(self._bus.guard)
        return attester is not None and any(
            attester.is_signed_by(each.key, self._signed_data(payment), payment.signature, payment.since_s)
            for each in keepers
            if each.node == payment.keeper
        )

    def _signed_data(self, payment: Payment) -> bytes:
        return DOMAIN + json.dumps([self._bus.subjects.realm, *payment[:-1]]).encode()

    def _now_s(self) -> float:
        return self._bus.clock_us() / 1e6


MOST = 1024
"""Maximum concurrent changes. Each process requests one change per account at a time."""


@dataclass(frozen=True, slots=True)
class _DeclaredBudget:
    port: Port
    bucket: Bucket
    terms: Terms


class AccountServer:
    """Stores the account changes that other nodes request. Get it with ``bus.shared(AccountServer)``."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._signer = PaymentSigner(bus)
        self._kept: dict[tuple[str, str], _DeclaredBudget] = {}
        self._subscription: Subscription | None = None
        self._changes = OwnedTasks()

    async def keep(self, port: Port, bucket: Bucket, budget: Budget) -> None:
        """Start to sign the payments from a budget of the port's agent, and to serve its accounts.

        This does nothing if frames are not signed, because every node may then write accounts.
        """
        if self._bus.guard is None:
            return
        self._kept[port.source, budget.name] = _DeclaredBudget(port, bucket, budget.terms)
        if self._subscription is None:
            subject = keeper_of(self._bus.subjects.realm, self._bus.node)
            self._subscription = self._bus.listen(subject, self._hear, CHANGE, "keeper")  # One worker stores a change.
            await self._bus.transport.flush()
        if attester := attester_of(self._bus.guard):
            await record_keeper(bucket, port.source, budget.name, KeeperKey(self._bus.node, attester.public_key))
        self._bus.shared(PaymentFactory).sign(
            port.source, budget.name, lambda payment: self._signer.signed(payment, budget.terms)
        )

    async def aclose(self) -> None:
        """Stop accepting changes, and finish the pending ones."""
        if self._subscription is not None:
            self._subscription.unsubscribe()
        if self._changes:
            await asyncio.wait(self._changes)

    async def check(self, payment: Payment) -> None:
        """Check that a payment is valid.

        Raises:
            Unauthorized: No node of the owner signed the payment, or the payment has expired.
            StorageFailed: This node does not serve the budget.
        """
        self._signer.check_time(payment, (await self._found(payment)).terms)

    async def _found(self, payment: Payment) -> _DeclaredBudget:
        kept = self._kept.get((payment.owner, payment.name))
        if kept is None:
            raise StorageFailed(
                f"budget {payment.name!r} of {payment.owner!r}: node {self._bus.node!r} has not declared it since its"
                " start"
            )
        try:
            self._signer.check(payment, kept.terms)
        except Unauthorized:
            self._signer.check(payment, kept.terms, await read_keepers(kept.bucket, payment.owner, payment.name))
        return kept

    # -- requests from other nodes ---------------------------------------------------------------------------------

    def _hear(self, inbound: Inbound) -> None:
        for index in range(len(inbound.frame.payloads) if inbound.opened and inbound.reply else 0):
            self._changes.spawn(self._answer(inbound, index), "keeper of budgets")

    async def _answer(self, inbound: Inbound, index: int) -> None:
        frame = inbound.frame
        number, hops = frame.sequence + index, frame.hops + 1
        limit_s = frame.deadlines_ms[index] / 1000 if frame.deadlines_ms else ANSWER_S
        try:
            change = decode_change(frame.payloads[index], self._bus.node)
            port = self._port_of(change.payment.owner)
        except AgentBusError as error:
            self._bus.refuse(inbound.subject, error)
            return
        try:
            if len(self._changes) > MOST:
                raise Busy(f"node {self._bus.node!r} already has {MOST} pending budget changes. Try again later")
            async with asyncio.timeout(limit_s):
                revision = await self._store(change, inbound.inbox.split(".")[2])
        except TimeoutError:
            pass  # the request has timed out too
        except AgentBusError as error:
            port.reply_error(inbound.inbox, number, error, hops)
        else:
            port.reply(inbound.inbox, number, AccountChanged(revision=revision), hops)

    def _port_of(self, owner: str) -> Port:
        """Return a port with the owner's name, because the requester accepts no other reply."""
        ports = {kept.port.source: kept.port for kept in self._kept.values()}
        return ports.get(owner) or next(iter(ports.values())).named(owner)

    async def _store(self, change: Change, holder: str) -> int:
        """Store an account for another node. Return the new revision, or 0 after a conflict."""
        payment = change.payment
        kept = await self._found(payment)
        name, terms = payment.name, kept.terms
        if change.user:
            if terms.each_user is None:
                raise StorageFailed(f"budget {name!r} of {payment.owner!r} no longer limits each user. Try again")
            name, terms = terms.each_user
        what = f"budget {name!r} of {payment.owner!r}"
        place = place_of(payment.owner, name, terms.per, session=change.session, turn=payment.turn, user=change.user)
        entry = await kept.bucket.get(place.key)
        before = Account(terms.unit, place.scope) if entry is None else decode(entry.value, what)
        after = decode(change.account, what)
        unchanged = [hold for hold in before.holds if hold in after.holds]
        self._bus.shared(OrphanedReservations).watch(kept.port, kept.bucket, place, unchanged)
        if grows(before, after):
            self._signer.check_time(payment, terms)
        if change.revision != (0 if entry is None else entry.revision):
            return 0
        try:
            account = encode(allowed(before, after, terms.limit, holder))
            if entry is None:
                return await kept.bucket.create(place.key, account, ttl_s=place.ttl_s)
            return await kept.bucket.update(place.key, account, entry.revision, ttl_s=place.ttl_s)
        except Conflict:
            return 0
        except OverflowError:
            raise BudgetExceeded(f"{what}: the remaining amount is too small. The call was not made.") from None
        except ValueError as error:
            raise Refused(f"{what}: node {holder!r} may not make this change to the account, because {error}") from None
