"""Encodes the stored accounts and terms of budgets, and the change requests that nodes send to a keeper."""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast

from ..._lowlevel.frames import Payment
from ..._support._message_parsing import parse_message
from ...errors import CheckpointInvalid
from ...wire.v1.budgets_pb2 import (
    AccountChange,
    AccountChanged,
    BudgetAccount,
    BudgetKeepers,
    BudgetTerms,
    BudgetWarning,
)
from ._model import Account, Change, Hold, KeeperKey, Per, Terms, Unit

__all__ = [
    "CHANGE",
    "AccountChanged",
    "BudgetWarning",
    "decode",
    "decode_change",
    "decode_keepers",
    "decode_terms",
    "encode",
    "encode_change",
    "encode_keepers",
    "encode_terms",
]

FORMAT = 1
"""The format that is written. A node refuses a stored account with a higher format."""
CHANGE: str = AccountChange.DESCRIPTOR.full_name
"""The type name of a request to the keeper. The reply is an `AccountChanged`."""


def encode(account: Account) -> bytes:
    return BudgetAccount(
        format=FORMAT,
        unit=account.unit,
        scope=account.scope,
        limit=account.limit,
        spent=account.spent,
        warned=account.warned,
        holds=map(_encode_hold, account.holds),
        orphans=map(_encode_hold, account.orphans),
    ).SerializeToString()


def decode(value: bytes, what: str) -> Account:
    """Decode a stored account. Raises `CheckpointInvalid` with a message that starts with `what`."""
    read = parse_message(BudgetAccount, value, CheckpointInvalid, f"{what}: the stored value is not a budget account")
    if read.format != FORMAT:
        raise CheckpointInvalid(
            f"{what}: its account has the format {read.format} of a later release of agentbus. Upgrade this node"
        )
    return Account(
        unit=cast("Unit", read.unit),
        scope=read.scope,
        limit=read.limit,
        spent=read.spent,
        warned=read.warned,
        holds=tuple(map(_decode_hold, read.holds)),
        orphans=tuple(map(_decode_hold, read.orphans)),
    )


def _encode_hold(hold: Hold) -> BudgetAccount.Hold:
    return BudgetAccount.Hold(
        id=hold.id, node=hold.node, epoch=hold.epoch, settled=hold.settled, reserved=hold.reserved
    )


def _decode_hold(hold: BudgetAccount.Hold) -> Hold:
    return Hold(hold.id, hold.node, hold.epoch, hold.settled, hold.reserved)


def encode_keepers(keepers: Sequence[KeeperKey]) -> bytes:
    stored = [BudgetKeepers.Keeper(node=each.node, key=each.key) for each in keepers]
    return BudgetKeepers(keepers=stored).SerializeToString()


def decode_keepers(value: bytes) -> list[KeeperKey]:
    """Decode the nodes that have declared a budget. Raises `CheckpointInvalid`."""
    read = parse_message(BudgetKeepers, value, CheckpointInvalid, "the stored list of a budget's nodes is damaged")
    return [KeeperKey(each.node, each.key) for each in read.keepers]


def encode_terms(terms: Terms) -> bytes:
    stored = BudgetTerms(unit=terms.unit, limit=terms.limit, per=terms.per)
    if terms.each_user is not None:
        stored.user_budget, each = terms.each_user
        stored.user_unit, stored.user_limit = each.unit, each.limit
    return stored.SerializeToString()


def decode_terms(value: bytes, what: str) -> Terms:
    """Decode stored terms. Raises `CheckpointInvalid`."""
    problem = f"{what}: the stored value does not contain the terms of a budget"
    read = parse_message(BudgetTerms, value, CheckpointInvalid, problem)
    each_user = read.user_budget, Terms(cast("Unit", read.user_unit), read.user_limit, "user")
    return Terms(cast("Unit", read.unit), read.limit, cast("Per", read.per), each_user if read.user_budget else None)


def encode_change(change: Change) -> AccountChange:
    payment = change.payment
    return AccountChange(
        owner=payment.owner,
        budget=payment.name,
        turn=payment.turn,
        since_s=payment.since_s,
        signature=payment.signature,
        session=change.session,
        revision=change.revision,
        account=change.account,
        user=change.user,
        keeper=payment.keeper,
    )


def decode_change(payload: bytes, keeper: str) -> Change:
    """Decode a change request that `keeper` has received. Raises `SchemaMismatch`."""
    read = parse_message(AccountChange, payload)
    payment = Payment(read.budget, read.owner, read.turn, read.keeper or keeper, read.since_s, read.signature)
    return Change(payment, read.session, read.revision, read.account, read.user)
