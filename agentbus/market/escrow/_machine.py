"""The state machine of a ledger's writer, which posts waiting commands in batches of one commit each. Pure.

At most one `FetchRecords` or `Commit` is pending, and each must be answered. A batch writes the head, each transaction
under its own id, and each affected account once with its final balance.

Invariants:

* A transaction must be the first with its id, and every other record must have the revision that this writer knows. If
  another writer has changed a record, or a transaction is repeated, the commit conflicts and nothing is stored.
* Each batch replaces the head, so two writers of one ledger always conflict. The first batch of a new writer, which has
  a higher token, fences off the previous writer.
* Answers depend only on committed records. Even a refusal is sent only after a commit, because the cached balances may
  be stale. A repeated transaction is answered with its original receipt.
* Before a refusal, the writer checks whether the transaction was already executed, because a refused agent may retry
  under another id. Of two attempts at one transaction, the earlier is decided first.
* A commit validates only the records that it changes, so a refusal needs a confirmed read of the records behind it.
* After a conflict or a failed operation, all records except receipts are read again. After a conflict, the writer also
  checks whether the batch's transactions were executed.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from itertools import islice

from .._model import Reason, Refusal, Tick
from ._model import (
    HEAD,
    RECORDS,
    ROOM,
    Account,
    Command,
    Damaged,
    EscrowConfig,
    Head,
    Hold,
    Receipt,
    Record,
    account_key,
    hold_key,
    malformed,
    transaction_key,
)
from ._transaction_rules import Posting, keys_of, post

# -- events --------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Submit:
    """An agent requests a command. `ticket` identifies the request, not the transaction; later ones are higher."""

    ticket: int
    transaction: str
    by: str
    command: Command


@dataclass(frozen=True, slots=True)
class Fetched:
    """The records of the requested keys, with their revisions; revision 0 for a missing one."""

    found: Mapping[str, tuple[int, Record | None]]


@dataclass(frozen=True, slots=True)
class Committed:
    """A commit is stored: the revisions of its changes, in order."""

    revisions: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Conflicted:
    """A commit was refused because a record had an unexpected revision. Nothing was stored."""


@dataclass(frozen=True, slots=True)
class Unanswered:
    """A read has failed, or the store has refused a commit for another reason than a conflict or a lack of room."""

    why: str


@dataclass(frozen=True, slots=True)
class Full:
    """The store has no room for a commit. Nothing is stored."""


Event = Submit | Tick | Fetched | Committed | Conflicted | Full | Unanswered

# -- effects -------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class FetchRecords:
    """Read these keys from the store, and answer with `Fetched` or `Unanswered`. A `confirmed` read is never stale."""

    keys: tuple[str, ...]
    confirmed: bool = False


@dataclass(frozen=True, slots=True)
class Change:
    """One record of a commit, and the revision that it replaces, which is 0 for a new key."""

    key: str
    record: Record
    expected: int


@dataclass(frozen=True, slots=True)
class Commit:
    """Store all of it or nothing, and answer with `Committed`, `Conflicted` or `Unanswered`."""

    changes: tuple[Change, ...]


@dataclass(frozen=True, slots=True)
class CommandOutcome:
    """The outcome of a command."""

    ticket: int
    outcome: Receipt | Refusal


@dataclass(frozen=True, slots=True)
class Fail:
    """A command must be repeated with the same id: it was not done, or its outcome is `unknown`."""

    ticket: int
    why: str
    unknown: bool = False


@dataclass(frozen=True, slots=True)
class Deposed:
    """The final effect, which reports that another writer has replaced this one."""

    why: str


Effect = FetchRecords | Commit | CommandOutcome | Fail | Deposed


@dataclass(slots=True)
class _QueuedCommand:
    submit: Submit
    doubted: bool = False  # whether to look up an earlier execution first


class LedgerMachine:
    """The state machine that decides what a ledger's writer reads, commits and answers.

    It runs until a writer with a higher `token` takes over.

    Args:
        token: The fencing token of the writer's lease, which is higher for each new writer.
        writer: The name of the writing agent.
        issuer: The name of the issuer and of its account.

    Attributes:
        deposed: Whether another writer has taken over. A deposed writer accepts no more commands.
    """

    def __init__(self, token: int, writer: str, issuer: str, config: EscrowConfig) -> None:
        self.token = token
        self.writer = writer
        self.issuer = issuer
        self.config = config
        self.deposed = False
        self._issuer = Account(name=issuer, owner=issuer, issuer=True)
        self._queue: dict[int, _QueuedCommand] = {}
        self._known: OrderedDict[str, tuple[int, Record | None]] = OrderedDict()
        self._unconfirmed: set[str] = set()  # the known records that may come from a stale read
        self._staged: dict[str, Record] = {}
        self._batch: list[tuple[_QueuedCommand, Receipt | Refusal]] = []
        self._asked: FetchRecords | Commit | None = None

    @property
    def waiting(self) -> int:
        """The number of commands that have not been answered yet."""
        return len(self._queue) + len(self._batch)

    @property
    def head(self) -> Head | None:
        """The last known version of the head, the record that names the current writer and counts the transactions."""
        _, head = self._known.get(HEAD, (0, None))
        return head if isinstance(head, Head) else None

    def next_deadline(self) -> float | None:
        """Return 0 if the machine needs a `Tick` at once, and otherwise None."""
        if self._asked is not None or self.deposed or (self._mine and not self._queue):
            return None
        return 0.0

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Handle an event at the Unix time `now`, and return the effects."""
        match event:
            case Submit():
                return self._submit(event)
            case Tick():
                return self._go(now)
            case Fetched():
                if isinstance(self._asked, FetchRecords) and self._asked.confirmed:
                    self._unconfirmed.difference_update(event.found)
                else:
                    self._unconfirmed.update(event.found)
                self._asked = None
                self._known.update(event.found)
                return self._go(now)
            case Committed():
                return self._committed(event.revisions) + self._go(now)
            case Conflicted():
                self._conflicted()
                return self._go(now)
            case Full():
                return self._full()
            case Unanswered():
                return self._unanswered(event.why)

    # -- requests --------------------------------------------------------------------------------------------------

    def _submit(self, submit: Submit) -> list[Effect]:
        if self.deposed:
            return [Fail(submit.ticket, f"{self.writer} does not write this ledger any more. Ask the new writer")]
        if (wrong := malformed(submit.transaction, submit.by, submit.command)) is not None:
            return [CommandOutcome(submit.ticket, wrong)]
        if self.waiting >= self.config.waiting:
            return [Fail(submit.ticket, f"{self.waiting} commands are already waiting. Try again later")]
        self._queue[submit.ticket] = _QueuedCommand(submit)
        return []

    # -- the next batch --------------------------------------------------------------------------------------------

    def _go(self, now: float) -> list[Effect]:
        if self._asked is not None or self.deposed:
            return []
        # Step 1: check the head for a newer writer.
        if HEAD not in self._known:
            return [self._ask(FetchRecords((HEAD,)))]
        head = self.head
        if head is not None and (head.token > self.token or (head.token == self.token and head.writer != self.writer)):
            return self._depose(f"{head.writer} writes the ledger, with token {head.token}")
        # Step 2: read what the waiting commands need.
        if (fetch := self._missing()).keys:
            return [self._ask(fetch)]
        # Step 3: post them, and commit. A new writer commits its first batch even if it is empty: the new head ends the
        # writer before it.
        effects = self._stage(now)
        if self._batch or not self._mine:
            effects.append(self._ask(self._commit()))
        return effects

    @property
    def _mine(self) -> bool:
        """Whether the last batch was this writer's."""
        head = self.head
        return head is not None and head.token == self.token

    def _missing(self) -> FetchRecords:
        """The read that is needed before the next batch can be posted."""
        missing: dict[str, None] = {}
        confirmed = False
        for pending in islice(self._queue.values(), self.config.batch - 1):
            known = self._is_confirmed if pending.doubted else self._knows
            if keys := [key for key in self._keys(pending) if not known(key)]:
                missing.update(dict.fromkeys(keys))
                confirmed = confirmed or pending.doubted
        return FetchRecords(tuple(missing), confirmed)

    def _keys(self, pending: _QueuedCommand) -> list[str]:
        """The keys to read before a command can be posted."""
        submit = pending.submit
        keys = keys_of(submit.command, self._knows, self._find)
        if pending.doubted:
            keys.append(transaction_key(submit.transaction))
            if isinstance(submit.command, Hold):
                keys.append(hold_key(submit.transaction))
        return keys

    def _stage(self, now: float) -> list[Effect]:
        """Post waiting commands in order until the batch is full, and answer repeated ones.

        A command that would be refused waits for a confirmed read of its transaction id and its records. Other
        commands do not wait for it.
        """
        effects: list[Effect] = []
        doubted: dict[int, _QueuedCommand] = {}
        while self._queue and len(self._staged) + 1 + RECORDS <= self.config.batch:
            ticket, pending = next(iter(self._queue.items()))
            submit = pending.submit
            key = transaction_key(submit.transaction)
            if not all(map(self._knows, self._keys(pending))):
                break  # its hold is in this batch and its accounts are not loaded, so it goes into the next batch
            del self._queue[ticket]
            # Three cases: the transaction is new; it is also in this batch, and is answered after the commit; or it was
            # done before, and is answered at once.
            before = self._find(key)
            if before is None:
                outcome = self._post(submit, key, now)
                if isinstance(outcome, Refusal) and not all(map(self._is_confirmed, [key, *self._keys(pending)])):
                    pending.doubted = True
                    doubted[ticket] = pending
                else:
                    self._batch.append((pending, outcome))
            elif key in self._staged:
                self._batch.append((pending, _again(before, submit)))
            else:
                effects.append(CommandOutcome(ticket, _again(before, submit)))
        self._queue = doubted | self._queue
        return effects

    def _post(self, submit: Submit, key: str, now: float) -> Receipt | Refusal:
        posting = post(submit.command, submit.transaction, submit.by, self._find, now)
        if not isinstance(posting, Posting):
            return posting
        receipt = Receipt(
            transaction=submit.transaction,
            by=submit.by,
            command=submit.command,
            entries=posting.entries,
            at_s=now,
            token=self.token,
        )
        self._staged |= posting.records
        self._staged[key] = receipt
        return receipt

    def _commit(self) -> Commit:
        head = self.head or Head(token=0, writer="", issuer=self.issuer)
        done = sum(isinstance(record, Receipt) for record in self._staged.values())
        self._staged[HEAD] = replace(
            head,
            token=self.token,
            writer=self.writer,
            batches=head.batches + 1,
            transactions=head.transactions + done,
        )
        return Commit(
            tuple(Change(key, record, self._known.get(key, (0, None))[0]) for key, record in self._staged.items())
        )

    def _ask(self, effect: FetchRecords | Commit) -> FetchRecords | Commit:
        self._asked = effect
        return effect

    # -- answers of the store --------------------------------------------------------------------------------------

    def _committed(self, revisions: Iterable[int]) -> list[Effect]:
        assert isinstance(self._asked, Commit)
        for change, revision in zip(self._asked.changes, revisions, strict=True):
            self._known[change.key] = (revision, change.record)
            self._known.move_to_end(change.key)
            self._unconfirmed.discard(change.key)
        while len(self._known) > self.config.remember and next(iter(self._known)) != HEAD:
            self._unconfirmed.discard(self._known.popitem(last=False)[0])
        batch, self._batch, self._asked = self._batch, [], None
        self._staged.clear()
        return [CommandOutcome(pending.submit.ticket, outcome) for pending, outcome in batch]

    def _conflicted(self) -> None:
        # The conflict may be with an earlier attempt of the same transaction, so each has to be looked up.
        for pending, _ in self._batch:
            pending.doubted = True
            self._queue[pending.submit.ticket] = pending
        self._queue = dict(sorted(self._queue.items()))  # restore the request order
        self._forget()

    def _unanswered(self, why: str) -> list[Effect]:
        # A failed commit affects only its own commands. A failed read blocks all waiting commands.
        failed = [pending for pending, _ in self._batch] or list(self._queue.values())
        for pending in failed:
            self._queue.pop(pending.submit.ticket, None)
        self._forget()
        return [Fail(pending.submit.ticket, why, unknown=True) for pending in failed]

    def _full(self) -> list[Effect]:
        """Refuses all waiting commands: a ledger only grows, so there will never be room for them."""
        refused = [*(pending for pending, _ in self._batch), *self._queue.values()]
        self._queue.clear()
        self._forget()
        text = f"the ledger is full, with max_bytes={self.config.max_bytes}: {ROOM}"
        return [
            CommandOutcome(submit.ticket, Refusal(party=submit.by, reason=Reason.FULL, text=text))
            for submit in (pending.submit for pending in refused)
        ]

    def _forget(self) -> None:
        """Forgets all records but receipts, because another writer may have changed them."""
        self._known = OrderedDict(item for item in self._known.items() if isinstance(item[1][1], Receipt))
        self._unconfirmed.clear()
        self._staged.clear()
        self._batch.clear()
        self._asked = None

    def _depose(self, why: str) -> list[Effect]:
        self.deposed = True
        pending, self._queue = self._queue, {}
        return [*(Fail(ticket, f"{why}. Send the command there") for ticket in pending), Deposed(why)]

    # -- the books -------------------------------------------------------------------------------------------------

    def _knows(self, key: str) -> bool:
        return key in self._staged or key in self._known

    def _is_confirmed(self, key: str) -> bool:
        """Whether a record is known to be current, provided that the next commit succeeds."""
        return key in self._staged or (key in self._known and key not in self._unconfirmed)

    def _find(self, key: str) -> Record | None:
        if key in self._staged:
            return self._staged[key]
        _, record = self._known.get(key, (0, None))
        return self._issuer if record is None and key == account_key(self.issuer) else record


def _again(before: Record, submit: Submit) -> Receipt | Refusal:
    """Answer a repeated transaction id with the original receipt, or refuse it if the command differs."""
    same = [submit.command]
    if isinstance(submit.command, Hold):  # A hold with an arbiter that was stored before format 8 may be ordinary.
        same.append(replace(submit.command, disputable=False))
    if isinstance(before, Receipt) and before.by == submit.by and before.command in same:
        return before
    party, name = submit.transaction, repr(submit.transaction)
    if isinstance(before, Damaged):
        text = f"transaction {name} cannot be read ({before.why}). Audit the ledger, and repair it"
        return Refusal(party=party, reason=Reason.DAMAGED, text=text)
    text = f"transaction {name} was already used for another command. Use a new id, or repeat the same command"
    return Refusal(party=party, reason=Reason.ID_REUSED, text=text)
