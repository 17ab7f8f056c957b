"""Access to accounts that only another node may write. Reads go to the bucket, and writes go to that node."""

from __future__ import annotations

from ..._lowlevel import Port
from ..._lowlevel.frames import Payment
from ..._support._subjects import check_name
from ...errors import Busy, Conflict, DeadlineExceeded, NoResponders, StorageFailed
from ...storage import Bucket
from ._codec import AccountChanged, encode_change
from ._keepers import read_keepers
from ._model import Change, KeeperKey

ANSWER_S = 15.0
"""Timeout of one attempt at a change by the keeper."""


def keeper_of(realm: str, node: str) -> str:
    """Return the subject for a node's account changes. In a realm with identities, only that node receives it."""
    return f"{realm}.in.{check_name(node, 'node')}.budgets.keeper"


class RemoteAccounts:
    """The accounts that one payment is charged to, written through the payment's keeper.

    If that node does not answer, the next attempt goes to another node that has declared the budget.

    Args:
        port: Sends the requests to the keeper.
        bucket: The bucket to read the accounts from.
        payment: The signed payment, which names the keeper.
        session: The session name, for a per-session budget.
        user: The user, for the account of one user.

    Raises:
        SubjectError: The keeper's name is invalid.
    """

    def __init__(self, port: Port, bucket: Bucket, payment: Payment, session: str, user: str = "") -> None:
        self._port = port
        self._payment = payment
        self._session = session
        self._user = user
        self._subject = keeper_of(port.bus.subjects.realm, payment.keeper)
        self._keepers: list[KeeperKey] = []
        self._failovers = 0
        self.bucket = bucket
        self.get = bucket.get

    async def create(self, key: str, value: bytes, *, ttl_s: float | None = None) -> int:
        """Like `update`, for an account that does not exist yet."""
        return await self.update(key, value, 0, ttl_s=ttl_s)

    async def update(self, key: str, value: bytes, revision: int, *, ttl_s: float | None = None) -> int:
        """Ask the keeper to store an account. The keeper derives the key and the TTL itself.

        Raises:
            Unauthorized: The keeper did not sign the payment.
            BudgetExceeded: The limit has been lowered.
            StorageFailed: The keeper or its storage did not respond.
            Conflict: Another change came first.
        """
        payment, port = self._payment, self._port
        change = encode_change(Change(payment, self._session, revision, value, self._user))
        route = port.route(self._subject, change, AccountChanged, 0, alone=True, to=payment.owner)
        try:
            changed = await port.request(route, change, ANSWER_S, "")
        except (NoResponders, DeadlineExceeded, Busy) as error:
            # The write may have been stored, so the caller must read the account again before the next attempt.
            await self._fail_over()
            raise StorageFailed(
                f"budget {payment.name!r} of {payment.owner!r} is kept by node {payment.keeper!r}, which does not "
                "answer. No call was made. A node of the owner must be running, and must `declare` the budget when "
                f"it starts. ({error})"
            ) from None
        except StorageFailed:  # The node may have restarted without this budget.
            await self._fail_over()
            raise
        if not changed.revision:
            raise Conflict(f"{key}: another change came first")
        return changed.revision

    async def _fail_over(self) -> None:
        """Choose the next node. Start again with the most recent node whenever the list changes."""
        payment = self._payment
        keepers = await read_keepers(self.bucket, payment.owner, payment.name)
        self._failovers = self._failovers + 1 if keepers == self._keepers else 0
        self._keepers = keepers
        nodes = list(dict.fromkeys(each.node for each in keepers))
        if payment.keeper in nodes:  # Otherwise, no other node can verify the payment.
            self._subject = keeper_of(self._port.bus.subjects.realm, nodes[self._failovers % len(nodes)])


type Accounts = Bucket | RemoteAccounts
"""The store of an account. A write raises `Conflict` if another write came first."""
