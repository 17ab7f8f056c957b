"""Computes the effect of a ledger command on accounts and holds, or the reason for refusing it. Pure.

Invariants: the entries of a transaction add up to 0. Only the issuer's balance goes below 0. A refused command changes
nothing. A hold ends only once, unless `Reserve` opens it again.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from .._model import MAX_AMOUNT, Reason, Refusal
from ._hash_chain import is_confirmed
from ._model import (
    Account,
    Collect,
    Command,
    Damaged,
    Dispute,
    Entry,
    Held,
    Hold,
    HoldState,
    Open,
    Record,
    Refund,
    Reserve,
    Resolve,
    Settle,
    Transfer,
    account_key,
    hold_account,
    hold_key,
)

Find = Callable[[str], Record | None]
"""Returns the record of a key, or None."""


@dataclass(frozen=True, slots=True)
class Posting:
    """The effect of a command: entries that add up to 0, and the resulting records, by key."""

    entries: tuple[Entry, ...]
    records: dict[str, Record]


def keys_of(command: Command, known: Callable[[str], bool], find: Find) -> list[str]:
    """The keys of the records that `post` will read, as far as the `known` records determine them."""
    match command:
        case Open():
            return [account_key(command.account)]
        case Transfer() | Hold():
            return [account_key(command.payer), account_key(command.payee)]
        case Reserve():
            return [hold_key(command.hold), account_key(command.payer), account_key(command.payee)]
        case _:
            key = hold_key(command.hold)
            held = find(key) if known(key) else None
            return [key, account_key(held.payer), account_key(held.payee)] if isinstance(held, Held) else [key]


def post(command: Command, transaction: str, by: str, find: Find, now: float) -> Posting | Refusal:
    """The effect of a command that is not `malformed`.

    Args:
        transaction: its id.
        by: the agent that requests it.
        find: reads a record.
        now: seconds since 1970.
    """
    try:
        match command:
            case Open():
                return _open(command, by, find)
            case Transfer():
                return _transfer(command, by, find)
            case Hold():
                return _hold(command, transaction, by, find, now)
            case Reserve():
                return _reserve(command, transaction, by, find, now)
            case Collect():
                return _collect(command, transaction, by, find)
            case Dispute():
                return _dispute(command, by, find)
            case Settle() | Refund() | Resolve():
                return _end(command, transaction, by, find, now)
    except _CommandRefused as no:
        return no.refusal


class _CommandRefused(Exception):
    """Carries a `Refusal` out of the nested rule functions."""

    def __init__(self, party: str, reason: Reason, text: str) -> None:
        super().__init__(text)
        self.refusal = Refusal(party=party, reason=reason, text=text)


def _open(command: Open, by: str, find: Find) -> Posting:
    key = account_key(command.account)
    if find(key) is not None:
        raise _CommandRefused(
            command.account, Reason.ACCOUNT_EXISTS, f"the account {command.account!r} already exists. Use another name"
        )
    return Posting((), {key: Account(name=command.account, owner=by)})


def _transfer(command: Transfer, by: str, find: Find) -> Posting:
    payer, payee = _account(command.payer, find), _account(command.payee, find)
    _owned(payer, by)
    entries = (Entry(payer.name, -command.amount), Entry(payee.name, command.amount))
    return Posting(entries, _moved(payer, -command.amount) | _moved(payee, command.amount))


def _hold(command: Hold, transaction: str, by: str, find: Find, now: float) -> Posting:
    payer, payee = _account(command.payer, find), _account(command.payee, find)
    _owned(payer, by)
    if find(hold_key(transaction)) is not None:
        raise _CommandRefused(
            transaction,
            Reason.DAMAGED,
            f"a record already exists under the key of hold {transaction!r}. Use another id",
        )
    held = Held(
        id=transaction,
        payer=payer.name,
        payee=payee.name,
        amount=command.amount,
        expires_s=now + command.for_s,
        arbiter=command.arbiter,
        disputable=bool(command.disputable),
    )
    entries = (Entry(payer.name, -held.amount), Entry(hold_account(held.id), held.amount))
    return Posting(entries, {**_moved(payer, -held.amount), hold_key(held.id): held})


def _reserve(command: Reserve, transaction: str, by: str, find: Find, now: float) -> Posting:
    payer, payee = _account(command.payer, find), _account(command.payee, find)
    _owned(payer, by)
    parties = payer.name, payee.name, command.collector, command.anchor
    if find(hold_key(command.hold)) is not None:
        held = _held(command.hold, find)
        if (held.payer, held.payee, held.collector, held.anchor) != parties:
            raise _CommandRefused(held.id, Reason.MISMATCH, f"hold {held.id!r} has other terms. Use another name")
    elif command.total:
        held = Held(
            id=command.hold,
            payer=payer.name,
            payee=payee.name,
            amount=0,
            expires_s=now,
            collector=command.collector,
            anchor=command.anchor,
        )
    else:
        raise _CommandRefused(command.hold, Reason.TOO_LITTLE, "a new hold needs a total of at least 1")
    return _resize(held, held.paid, max(0, command.total - held.paid), transaction, find)


def _collect(command: Collect, transaction: str, by: str, find: Find) -> Posting:
    held = _held(command.hold, find)
    total = max(command.total, held.paid)
    if not held.collector:
        raise _CommandRefused(held.id, Reason.MISMATCH, f"hold {held.id!r} backs no running bill. Use Settle")
    if by != _account(held.payer, find).owner:
        if by != held.collector:
            raise _CommandRefused(held.id, Reason.NOT_YOURS, f"only {held.collector!r} can collect hold {held.id!r}")
        if total > held.paid and not is_confirmed(held.anchor, total, command.proof):
            text = f"the payer of hold {held.id!r} has not confirmed a total of {total}. Pass the payer's proof"
            raise _CommandRefused(held.id, Reason.MISMATCH, text)
        total = min(total, held.paid + held.balance)
    rest = 0 if command.release else max(0, held.paid + held.balance - total)
    return _resize(held, total, rest, transaction, find)


def _resize(held: Held, paid: int, rest: int, transaction: str, find: Find) -> Posting:
    """Raise a running bill's payments to `paid`, and leave `rest` in its hold. The payer's account balances both."""
    if rest:
        changed = replace(held, amount=paid + rest, paid=paid, state=HoldState.OPEN, ended_by="")
    else:
        state = HoldState.SETTLED if paid else HoldState.REFUNDED
        changed = replace(held, amount=max(held.amount, paid), paid=paid, state=state, ended_by=transaction)
    to_hold, to_payee = rest - held.balance, paid - held.paid
    entries = [Entry(hold_account(held.id), to_hold)] if to_hold else []
    records: dict[str, Record] = {hold_key(held.id): changed}
    for name, amount in ((held.payee, to_payee), (held.payer, -to_hold - to_payee)):
        if amount:
            entries.append(Entry(name, amount))
            records |= _moved(_account(name, find), amount)
    return Posting(tuple(entries), records)


def _dispute(command: Dispute, by: str, find: Find) -> Posting:
    held = _running(command.hold, find)
    if held.state is HoldState.DISPUTED:
        raise _CommandRefused(held.id, Reason.FROZEN, f"hold {held.id!r} is disputed already: {held.arbiter!r} decides")
    if by not in (_account(held.payer, find).owner, _account(held.payee, find).owner):
        raise _CommandRefused(
            held.id, Reason.NOT_YOURS, f"hold {held.id!r} can be disputed only by the owner of its payer or payee"
        )
    if not held.arbiter:
        raise _CommandRefused(
            held.id, Reason.NO_ARBITER, f"hold {held.id!r} names no arbiter. Name one when you create a hold"
        )
    return Posting((), {hold_key(held.id): replace(held, state=HoldState.DISPUTED)})


def _end(command: Settle | Refund | Resolve, transaction: str, by: str, find: Find, now: float) -> Posting:
    held = _running(command.hold, find)
    payer, payee = _account(held.payer, find), _account(held.payee, find)
    match command:
        case Settle():
            paid, state = command.amount, HoldState.SETTLED
            if by != payer.owner:
                raise _CommandRefused(
                    held.id, Reason.NOT_YOURS, f"hold {held.id!r} can be settled only by the owner of {payer.name!r}"
                )
        case Refund():
            paid, state = 0, HoldState.SETTLED if held.paid else HoldState.REFUNDED
            _refundable(held, by, payer, payee, now)
        case Resolve():
            paid, state = command.amount, HoldState.RESOLVED
            if command.includes_paid:
                paid = max(0, paid - held.paid)
            if by != held.arbiter:
                raise _CommandRefused(
                    held.id, Reason.NOT_YOURS, f"the arbiter of hold {held.id!r} is {held.arbiter or 'none'!r}"
                )
            if held.state is not HoldState.DISPUTED:
                raise _CommandRefused(
                    held.id, Reason.NOT_DISPUTED, f"hold {held.id!r} is not disputed: there is nothing to decide"
                )
    if held.state is HoldState.DISPUTED and not isinstance(command, Resolve):
        raise _CommandRefused(held.id, Reason.FROZEN, f"hold {held.id!r} is disputed: {held.arbiter!r} decides")
    if paid > held.balance:
        raise _CommandRefused(
            held.id, Reason.TOO_LARGE, f"hold {held.id!r} has only {held.balance}. Pay at most that amount"
        )
    if isinstance(command, Settle) and held.disputable and paid < held.balance and now < held.expires_s:
        part = (Entry(hold_account(held.id), -paid), Entry(payee.name, paid))
        return Posting(part, {**_moved(payee, paid), hold_key(held.id): replace(held, paid=held.paid + paid)})
    entries = [Entry(hold_account(held.id), -held.balance)]
    records: dict[str, Record] = {}
    for account, amount in ((payee, paid), (payer, held.balance - paid)):
        if amount:
            entries.append(Entry(account.name, amount))
            records |= _moved(account, amount)
    records[hold_key(held.id)] = replace(held, state=state, paid=held.paid + paid, ended_by=transaction)
    return Posting(tuple(entries), records)


def _refundable(held: Held, by: str, payer: Account, payee: Account, now: float) -> None:
    if by == payee.owner:
        return
    if by != payer.owner:
        raise _CommandRefused(
            held.id, Reason.NOT_YOURS, f"hold {held.id!r} can be refunded only by the owner of {payee.name!r}"
        )
    if now < held.expires_s:
        wait = f"hold {held.id!r} expires in {held.expires_s - now:.3f} s. Until then, only its payee can refund it"
        raise _CommandRefused(held.id, Reason.NOT_EXPIRED, wait)


def _account(name: str, find: Find) -> Account:
    found = find(account_key(name))
    if isinstance(found, Account):
        return found
    if isinstance(found, Damaged):
        raise _CommandRefused(
            name, Reason.DAMAGED, f"account {name!r} cannot be read ({found.why}). Audit the ledger, and repair it"
        )
    raise _CommandRefused(name, Reason.NO_SUCH_ACCOUNT, f"there is no account {name!r}. Open it first")


def _held(hold: str, find: Find) -> Held:
    found = find(hold_key(hold))
    if isinstance(found, Damaged):
        raise _CommandRefused(
            hold, Reason.DAMAGED, f"hold {hold!r} cannot be read ({found.why}). Audit the ledger, and repair it"
        )
    if not isinstance(found, Held):
        raise _CommandRefused(
            hold, Reason.NO_SUCH_HOLD, f"there is no hold {hold!r}. Pass the id of the transaction that created it"
        )
    return found


def _running(hold: str, find: Find) -> Held:
    found = _held(hold, find)
    if found.ended_by:
        text = f"hold {hold!r} was {found.state.name.lower()} by transaction {found.ended_by!r}, and cannot end twice"
        raise _CommandRefused(hold, Reason.ENDED, text)
    return found


def _owned(account: Account, by: str) -> None:
    if account.owner != by:
        text = f"account {account.name!r} does not belong to {by!r}. Its owner must send the request"
        raise _CommandRefused(account.name, Reason.NOT_YOURS, text)


def _moved(account: Account, amount: int) -> dict[str, Record]:
    """The account after a change of its balance."""
    balance = account.balance + amount
    if balance < 0 and amount < 0 and not account.issuer:
        text = f"account {account.name!r} has {account.balance} of {-amount}. Use a smaller amount, or pay in first"
        raise _CommandRefused(account.name, Reason.OVERDRAFT, text)
    if abs(balance) > MAX_AMOUNT:
        would = "hold" if balance > 0 else "owe"
        raise _CommandRefused(
            account.name, Reason.TOO_LARGE, f"account {account.name!r} would {would} more than {MAX_AMOUNT}"
        )
    return {account_key(account.name): replace(account, balance=balance)}
