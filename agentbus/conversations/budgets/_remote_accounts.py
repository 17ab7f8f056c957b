"""The accounts of a budget that another node keeps, as a `Till` changes them. Everybody may read them."""

from __future__ import annotations

from typing import Protocol

from ..._subjects import check_name
from ...errors import Busy, Conflict, DeadlineExceeded, NoResponders, StorageFailed
from ...messaging._budget_references import Payment
from ...messaging._port import Port
from ...storage import Bucket, Entry
from ._codec import AccountChanged, encode_change
from ._model import Change

ANSWER_S = 15.0
"""Seconds that a keeper has for a change, which is as much as its storage has."""


def keeper_of(realm: str, node: str) -> str:
    """Where a node is asked to change accounts. In a realm with identities it alone hears that."""
    return f"{realm}.in.{check_name(node, 'node')}.budgets.keeper"


class Accounts(Protocol):
    """Where accounts are: see `agentbus.storage.Bucket`. Changes raise `Conflict` if another one came first."""

    async def get(self, key: str) -> Entry | None:
        """The present value."""
        ...

    async def create(self, key: str, value: bytes, *, ttl_s: float | None = None) -> int:
        """Stores the first value."""
        ...

    async def update(self, key: str, value: bytes, revision: int, *, ttl_s: float | None = None) -> int:
        """Replaces the value of that revision."""
        ...


class KeptAccounts:
    """Accounts that another node keeps, for one payment.

    Args:
        port: asks the keeper.
        bucket: has the accounts.
        payment: is signed, and says who keeps them.
        session: the session's name, for a budget of sessions.

    Raises:
        SubjectError: the payment's keeper is no name.
    """

    def __init__(self, port: Port, bucket: Bucket, payment: Payment, session: str) -> None:
        self._port = port
        self._payment = payment
        self._session = session
        self._subject = keeper_of(port.bus.subjects.realm, payment.keeper)
        self.get = bucket.get

    async def create(self, key: str, value: bytes, *, ttl_s: float | None = None) -> int:
        """As `update`, where there is no account yet."""
        return await self.update(key, value, 0, ttl_s=ttl_s)

    async def update(self, key: str, value: bytes, revision: int, *, ttl_s: float | None = None) -> int:
        """Has the keeper store an account. It knows the key and the time by itself.

        Raises:
            Unauthorized: it has not signed the payment.
            BudgetExceeded: the limit is lower now than it was.
            StorageFailed: it did not answer, or its storage did not.
            Conflict: another change came first.
        """
        payment, port = self._payment, self._port
        change = encode_change(Change(payment, self._session, revision, value))
        route = port.route(self._subject, change, AccountChanged, 0, alone=True, to=payment.owner)
        try:
            changed = await port.request(route, change, ANSWER_S, "")
        except (NoResponders, DeadlineExceeded, Busy) as error:
            raise StorageFailed(
                f"budget {payment.name!r} of {payment.owner!r} is kept by node {payment.keeper!r}, which does not"
                " answer now. No call was made. That node has to run, and to `declare` the budget when it starts."
                f" ({error})"
            ) from None
        if not changed.revision:
            raise Conflict(f"{key}: another change came first")
        return changed.revision
