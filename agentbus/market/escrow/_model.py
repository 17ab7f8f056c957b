"""Immutable settings, commands and records of an escrow ledger. Amounts are whole ticks.

The ledger uses **double entry**. The entries of a transaction are the amounts that accounts gain or lose, and they add
up to 0. A hold is also an account, named ``hold:{id}``. The sum of all balances is therefore always 0. The money in
circulation is the negative balance of the issuer, whose account is the only one that may be negative.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from enum import Enum
from math import isfinite
from typing import Annotated

from ..._support._storage_defaults import REPLICAS, default
from ..._support._validation import (
    THRESHOLD,
    Above,
    AtLeast,
    AtMost,
    check_settings,
    is_time,
    real,
    settle_whole,
    shown,
)
from ...storage.leases._model import LeaseConfig
from ...transports._stream_specs import MAX_BATCH
from .._model import Reason, Refusal, wrong_amount
from ._hash_chain import HASH_BYTES

ROOM = (
    "host it with a greater max_bytes. In a realm with identities, also run agentbus realm change "
    "DIR --room LEDGER=SIZE"
)
"""The remedy for a full ledger."""
RECORDS = 4
"""The most records that one command writes: its transaction, two accounts and a hold."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EscrowConfig:
    """The settings of an `EscrowLedger`, which stores transactions, accounts and holds as *records*.

    Attributes:
        batch: The maximum number of records in one commit, including `LedgerMachine.head`.
        waiting: The maximum number of waiting commands. Further commands get `Busy`, which `EscrowClient` retries.
        remember: The number of cached records, at about 700 bytes each. An uncached transaction is still executed only
            once.
        commit_s: The timeout of one attempt to commit or read, which a broker's leader election can exceed. The commit
            and its commands are then retried.
        replicas: The maximum number of copies in a cluster.
        max_bytes: The maximum size of the ledger, or -1 for no limit. Each transfer permanently takes about 320 bytes.
        leases: The settings of the writer's lease, which do not delay failover. A dead writer is replaced after half a
            second, and a hanging writer after about 4 s, or when `agentbus.membership` reports its failure.
    """

    # Records beyond `remember` are read on demand. If a client repeats a transaction that has left the cache, the
    # commit fails, and the writer must read the records for all commands in that batch again. The writer also looks up
    # a transaction before it refuses the command, in case the transaction was already executed.

    batch: Annotated[int, AtLeast(RECORDS + 1), AtMost(MAX_BATCH)] = MAX_BATCH
    waiting: Annotated[int, AtLeast(1), THRESHOLD] = 10_000
    remember: Annotated[int, AtLeast(1), THRESHOLD] = 50_000
    commit_s: Annotated[float, Above(0)] = 5.0
    replicas: int = REPLICAS
    max_bytes: Annotated[int, THRESHOLD] = default(256 << 20)
    leases: LeaseConfig = field(default_factory=lambda: LeaseConfig(poll_s=0.25))

    def __post_init__(self) -> None:
        check_settings(self)


_NAME = re.compile(r"[A-Za-z0-9_-]{1,128}", re.ASCII)
LONGEST_HOLD_S = 100 * 365 * 86_400.0
"""The longest that a hold may last, seconds: a hundred years."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Open:
    """Opens an account, owned by the caller."""

    account: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Transfer:
    """Moves money from one account to another. Only the owner of the payer's account may send this command."""

    payer: str
    payee: str
    amount: int

    def __post_init__(self) -> None:
        settle_whole(self, "amount")


@dataclass(frozen=True, slots=True, kw_only=True)
class Hold:
    """Sets the payer's money aside for the payee. Only the owner of the payer's account may send this command.

    The transaction's id becomes the name of the hold.

    Attributes:
        for_s: The time until the hold expires (see `Refund`).
        arbiter: the agent that decides a dispute. Without one, disputes are impossible.
        disputable: Whether the rest of a partly settled hold stays held until it expires or the payee accepts.
            Otherwise, any settlement ends the hold, however low it is. By default, a hold with an arbiter is
            disputable.
    """

    payer: str
    payee: str
    amount: int
    for_s: float
    arbiter: str = ""
    disputable: bool | None = None

    def __post_init__(self) -> None:
        object.__setattr__(self, "disputable", bool(self.arbiter if self.disputable is None else self.disputable))
        settle_whole(self, "amount")
        if type(self.for_s) is not float and (for_s := real(self.for_s)) is not None:
            object.__setattr__(self, "for_s", for_s)


@dataclass(frozen=True, slots=True, kw_only=True)
class Settle:
    """Pays `amount` from the hold to the payee, and returns the rest to the payer.

    Only the owner of the payer's account may send this command. The rest of an unexpired, `disputable` hold stays held
    instead, and further settlements can pay more.
    """

    hold: str
    amount: int

    def __post_init__(self) -> None:
        settle_whole(self, "amount")


@dataclass(frozen=True, slots=True, kw_only=True)
class Refund:
    """Returns the held money to the payer.

    The owner of the payee's account may send it at any time, and the owner of the payer's account after the hold has
    expired.
    """

    hold: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Dispute:
    """Freezes the hold until its arbiter decides the dispute with `Resolve`.

    The owner of either account may send this command.
    """

    hold: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Resolve:
    """Decides a dispute by paying `amount`, which may be 0, to the payee and returning the rest to the payer.

    Only the hold's arbiter may send this command, so that neither party can bypass the arbiter. Money that was already
    paid cannot be taken back.

    Attributes:
        includes_paid: Whether `amount` includes what the payee has already received from the hold.
    """

    hold: str
    amount: int
    includes_paid: bool = False

    def __post_init__(self) -> None:
        settle_whole(self, "amount")


@dataclass(frozen=True, slots=True, kw_only=True)
class Reserve:
    """Creates or resizes the hold that backs a running bill, such as a tab of `agentbus.hire.hire`.

    Only the owner of the payer's account may send this command. That owner may also `Refund` the hold at any time, so
    the hold protects the payee from the payer's crash and other spending, but not from a dishonest payer.

    Attributes:
        total: The bill that the hold covers, including what is already paid.
        collector: The agent that may `Collect` the totals that the payer has confirmed.
        anchor: The end of the hash chain with which the payer confirms totals.
    """

    hold: str
    payer: str
    payee: str
    total: int
    collector: str
    anchor: bytes

    def __post_init__(self) -> None:
        settle_whole(self, "total")


@dataclass(frozen=True, slots=True, kw_only=True)
class Collect:
    """Raises the payments from a hold that `Reserve` has created to `total`. A lower total pays nothing.

    If the owner of the payer's account sends this command, that account pays whatever the hold lacks. The hold's
    collector needs a `proof`, and gets at most the money in the hold.

    Attributes:
        proof: The hash with which the payer has confirmed the total.
        release: Whether the rest returns to the payer.
    """

    hold: str
    total: int
    proof: bytes = b""
    release: bool = False

    def __post_init__(self) -> None:
        settle_whole(self, "total")


Command = Open | Transfer | Hold | Settle | Refund | Dispute | Resolve | Reserve | Collect
"""Any command that changes an escrow ledger. `EscrowClient.do` executes a command."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Account:
    """An account with its owner and balance.

    Attributes:
        owner: The agent that may take money from the account.
        balance: The balance in ticks. Only the issuer's balance may be negative.
        issuer: Whether this is the issuer's account.
    """

    name: str
    owner: str
    balance: int = 0
    issuer: bool = False


class HoldState(Enum):
    """The state of a hold."""

    OPEN = 1
    DISPUTED = 2
    SETTLED = 3
    REFUNDED = 4
    RESOLVED = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class Held:
    """The record of money that a `Hold` has set aside.

    Attributes:
        id: The id of the transaction that created the hold.
        amount: The amount that was set aside.
        expires_s: The Unix time of the expiry, by the writer's clock.
        paid: The amount that the payee has received.
        ended_by: The transaction that ended the hold, if any.
        disputable: Whether the hold stays open after a settlement that pays only part of it.
        collector: As for `Reserve`, and empty in other holds.
        anchor: As for `Reserve`.
    """

    id: str
    payer: str
    payee: str
    amount: int
    expires_s: float
    arbiter: str = ""
    state: HoldState = HoldState.OPEN
    paid: int = 0
    ended_by: str = ""
    disputable: bool = False
    collector: str = ""
    anchor: bytes = b""

    @property
    def balance(self) -> int:
        """The amount that is still held."""
        return self.amount - self.paid if self.state in (HoldState.OPEN, HoldState.DISPUTED) else 0


@dataclass(frozen=True, slots=True)
class Entry:
    """The amount by which a transaction changes the balance of one account.

    A hold counts as an account with the name ``hold:{id}``.
    """

    account: str
    amount: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Receipt:
    """The record of an executed transaction.

    Attributes:
        by: The agent that requested the transaction.
        entries: The changes to the balances of accounts and holds. They add up to 0.
        at_s: The Unix time of the transaction, by the writer's clock.
        token: The writer's fencing token (see `LedgerMachine`).
    """

    transaction: str
    by: str
    command: Command
    entries: tuple[Entry, ...]
    at_s: float
    token: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Head:
    """Names the current writer, and counts batches and transactions.

    Each batch replaces the head, so two writers always conflict on it.

    Attributes:
        token: the fencing token of the writer's lease.
        writer: the agent.
        issuer: the agent whose account may be negative; fixed with the first batch.
    """

    token: int
    writer: str
    issuer: str
    batches: int = 0
    transactions: int = 0


@dataclass(frozen=True, slots=True)
class Damaged:
    """Stored bytes that are not a record of the ledger."""

    why: str


Record = Account | Held | Receipt | Head | Damaged

HEAD = "writer"
LEASE = "lease"


def account_key(name: str) -> str:
    """The key of an account."""
    return f"account.{name}"


def hold_key(hold: str) -> str:
    """The key of a hold."""
    return f"hold.{hold}"


def transaction_key(transaction: str) -> str:
    """The key of a transaction."""
    return f"tx.{transaction}"


def hold_account(hold: str) -> str:
    """The name of a hold in entries."""
    return f"hold:{hold}"


def is_name(name: object) -> bool:
    """Whether an account, a hold or a transaction can have this name."""
    return isinstance(name, str) and _NAME.fullmatch(name) is not None


def wrong_name(what: str, name: object) -> str:
    """The error for an invalid name, with the remedy; `what`: the argument."""
    if isinstance(name, str):
        return f"{what}={shown(name)} is not a valid name. Use 1 to 128 letters, digits, '_' and '-'"
    return f"{what}={shown(name)} is of type {type(name).__name__}. Pass a string"


def malformed(transaction: str, by: str, command: Command) -> Refusal | None:
    """The refusal of a command that is invalid in itself: a wrong name or amount."""
    if not by:
        return Refusal(
            party=transaction, reason=Reason.NOT_YOURS, text="only agents can move money. Send the request as an agent"
        )
    amount, least = 1, 1
    match command:
        case Open():
            names = {"account": command.account}
        case Transfer() | Hold():
            names, amount = {"payer": command.payer, "payee": command.payee}, command.amount
        case Settle():
            names, amount = {"hold": command.hold}, command.amount
        case Resolve():
            names, amount, least = {"hold": command.hold}, command.amount, 0
        case Reserve():
            names = {"hold": command.hold, "payer": command.payer, "payee": command.payee}
            names["collector"] = command.collector
            amount, least = command.total, 0
        case Collect():
            names, amount, least = {"hold": command.hold}, command.total, 0
        case Refund() | Dispute():
            names = {"hold": command.hold}
        case _:  # pyright: ignore[reportUnnecessaryComparison]
            text = f"{type(command).__name__} is not a ledger command. Pass a command such as Transfer or Hold"
            return Refusal(party=transaction, reason=Reason.WRONG_EVENT, text=text)
    for what, name in {"transaction": transaction, **names}.items():
        if not is_name(name):
            return Refusal(party=transaction, reason=Reason.NOT_A_NAME, text=wrong_name(what, name))
    if (wrong := wrong_amount(next(iter(names.values())), amount, least=least)) is not None:
        return wrong
    if isinstance(command, Transfer | Hold | Reserve) and command.payer == command.payee:
        text = f"account {command.payer!r} would pay itself. Name another payee"
        return Refusal(party=command.payer, reason=Reason.TO_ONESELF, text=text)
    if isinstance(command, Reserve | Collect):
        digest = command.anchor if isinstance(command, Reserve) else command.proof or bytes(HASH_BYTES)
        if type(digest) is not bytes or len(digest) != HASH_BYTES:
            text = f"{shown(digest)} is not part of a hash chain. Pass {HASH_BYTES} bytes"
            return Refusal(party=transaction, reason=Reason.NOT_A_COMMITMENT, text=text)
    if isinstance(command, Hold):
        if real(command.for_s) is None:
            text = f"for_s={shown(command.for_s)} is of type {type(command.for_s).__name__}. Pass a number of seconds"
            return Refusal(party=transaction, reason=Reason.NOT_A_DURATION, text=text)
        if is_time(command.for_s):
            text = f"for_s={command.for_s!r} is a time. Pass the number of seconds from now"
            return Refusal(party=transaction, reason=Reason.NOT_A_DURATION, text=text)
        if not (isfinite(command.for_s) and 0 < command.for_s <= LONGEST_HOLD_S):
            text = f"for_s={command.for_s!r} is out of range. Use seconds above 0, {LONGEST_HOLD_S:g} at most"
            return Refusal(party=transaction, reason=Reason.NOT_A_DURATION, text=text)
        if command.arbiter and not is_name(command.arbiter):
            return Refusal(party=transaction, reason=Reason.NOT_A_NAME, text=wrong_name("arbiter", command.arbiter))
        if command.disputable and not command.arbiter:
            text = "disputable=True needs an agent that decides disputes. Add arbiter="
            return Refusal(party=transaction, reason=Reason.NO_ARBITER, text=text)
    return None
