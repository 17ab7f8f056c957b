"""Reads an account's statement from the ledger's stream. It creates nothing, and needs no running ledger."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator
from dataclasses import dataclass

from ..._lowlevel import Speaker, hub_transport, transport_and_realm
from ..._lowlevel.storage import attach_bucket, last_confirmed
from ..._support._storage_defaults import STORAGE_S
from ...errors import EscrowRefused, StorageFailed, Unauthorized
from ...storage import Bucket
from ...transports._interface import Transport
from .._model import Reason
from ._codec import read_record
from ._model import (
    HEAD,
    Account,
    Head,
    Hold,
    Open,
    Receipt,
    Reserve,
    Transfer,
    account_key,
    hold_account,
    is_name,
    transaction_key,
    wrong_name,
)
from ._writer import bucket_name, fetch


@dataclass(frozen=True, slots=True)
class StatementLine:
    """A transaction that has changed the balance by `amount`. `balance` is the balance afterwards."""

    at_s: float
    transaction: str
    kind: str
    counterparty: str
    amount: int
    balance: int


@dataclass(frozen=True, slots=True)
class AccountStatement:
    """An account at one point of the ledger. `held` is the money that it has set aside in open holds."""

    account: str
    owner: str
    balance: int
    held: int
    statement: list[StatementLine]


async def read_statement(speaker: Speaker, ledger: str, account: str, last: int | None = None) -> AccountStatement:
    """Return an account with its `last` transactions, or with all. Raises `EscrowRefused` and `StorageFailed`."""
    if not is_name(account):
        raise EscrowRefused(wrong_name("account", account), reason=Reason.NOT_A_NAME)
    transport, realm = transport_and_realm(speaker)
    bucket = await attach_bucket(transport, realm, bucket_name(ledger))
    owner = await _owner(bucket, f"ledger {ledger!r} in the realm {realm!r}", account)
    lines, holds, balance, held = deque[StatementLine](maxlen=last), dict[str, Hold | Reserve](), 0, 0
    async for receipt in _receipts(await hub_transport(transport, realm), bucket):
        if isinstance(command := receipt.command, Open):
            continue
        parties = command if isinstance(command, Transfer | Hold | Reserve) else holds.get(hold_account(command.hold))
        if parties is None or account not in (parties.payer, parties.payee):
            continue
        if isinstance(command, Hold):
            holds[hold_account(receipt.transaction)] = command
        elif isinstance(command, Reserve):
            holds[hold_account(command.hold)] = command
        if account == parties.payer:
            held += sum(entry.amount for entry in receipt.entries if entry.account in holds)
        if amount := sum(entry.amount for entry in receipt.entries if entry.account == account):
            balance += amount
            kind, other = type(command).__name__.lower(), parties.payee if account == parties.payer else parties.payer
            lines.append(StatementLine(receipt.at_s, receipt.transaction, kind, other, amount, balance))
    return AccountStatement(account, owner, balance, held, list(lines))


async def _owner(bucket: Bucket, ledger: str, account: str) -> str:
    try:
        _, record = await fetch(bucket, account_key(account), confirmed=True)
    except Unauthorized as error:
        raise Unauthorized(
            f"{ledger} does not exist, or this identity may not read it. Check --ledger, and use the identity of an "
            "agent or an operator"
        ) from error
    except StorageFailed as error:
        raise StorageFailed(f"{ledger} is missing or cannot be read ({error}). Check --ledger and the realm") from error
    if isinstance(record, Account):
        return record.owner
    if record is not None:
        raise StorageFailed(f"the account {account!r} is damaged. Audit the ledger with agentbus.market.audit")
    _, head = await fetch(bucket, HEAD)
    if isinstance(head, Head) and head.issuer == account:  # Its record is written with its first transfer.
        return account
    raise EscrowRefused(f"{ledger} has no account {account!r}. Check the name", reason=Reason.NO_SUCH_ACCOUNT)


async def _receipts(transport: Transport, bucket: Bucket) -> AsyncIterator[Receipt]:
    """Yield the transactions that exist now, in order."""
    keys, seen = transaction_key("*"), 0
    newest = await last_confirmed(transport, bucket.stream, f"$KV.{bucket.name}.{keys}")
    async with bucket.watch(keys, after=0) as changes:
        while newest is not None and seen < newest.sequence:
            if (entry := await changes.next(timeout_s=STORAGE_S)) is None:
                raise StorageFailed(f"the broker sent no transaction for {STORAGE_S:g} s. Check its servers")
            if not isinstance(receipt := read_record(entry.key, entry.value), Receipt):
                raise StorageFailed(f"the record {entry.key!r} is damaged. Audit the ledger with agentbus.market.audit")
            seen = entry.revision
            yield receipt
