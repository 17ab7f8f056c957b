"""A ledger without a wire: a store with revisions, and a machine that writes it."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import count

from agentbus.market import Reason, Refusal, Tick
from agentbus.market.escrow import Account, Auditor, Command, EscrowConfig, Held, LedgerMachine, Receipt
from agentbus.market.escrow._codec import read_record, write_record
from agentbus.market.escrow._machine import (
    CommandOutcome,
    Commit,
    Committed,
    Conflicted,
    Effect,
    Fail,
    Fetched,
    FetchRecords,
    Submit,
    Unanswered,
)
from agentbus.market.escrow._model import account_key, hold_key, transaction_key

ISSUER = "bank"
LEDGER = "books"


class Store:
    """Keys with revisions; a commit is done whole or not at all, as a stream's batch is."""

    def __init__(self) -> None:
        self.values: dict[str, tuple[int, bytes]] = {}
        self._revisions = count(1)
        self.commits = 0

    def fetch(self, keys: Iterable[str]) -> Fetched:
        found = {key: self.values.get(key, (0, b"")) for key in keys}
        return Fetched(
            {key: (revision, read_record(key, value) if revision else None) for key, (revision, value) in found.items()}
        )

    def commit(self, commit: Commit) -> Committed | Conflicted:
        keys = [change.key for change in commit.changes]
        assert len(set(keys)) == len(keys) <= 1_000
        if any(self.values.get(change.key, (0, b""))[0] != change.expected for change in commit.changes):
            return Conflicted()
        self.commits += 1
        revisions = tuple(next(self._revisions) for _ in keys)
        for change, revision in zip(commit.changes, revisions, strict=True):
            self.put(change.key, write_record(change.record, LEDGER), revision)
        return Committed(revisions)

    def put(self, key: str, value: bytes, revision: int = 0) -> None:
        self.values[key] = (revision or next(self._revisions), value)

    def auditor(self) -> Auditor:
        """An auditor that has read all of it."""
        auditor = Auditor()
        for key, (_, value) in sorted(self.values.items(), key=lambda item: item[1][0]):
            auditor.read(key, value)
        return auditor


class Books:
    """One writer on a store, which is held to what a refusal promises: nothing was done, nor will be."""

    def __init__(self, store: Store | None = None, token: int = 1, *, config: EscrowConfig | None = None) -> None:
        self.store = store or Store()
        self.machine = LedgerMachine(token, f"writer-{token}", ISSUER, config or EscrowConfig())
        self.submits: dict[int, Submit] = {}
        self.outcomes: dict[int, Receipt | Refusal | Fail] = {}
        self.now = 1_000.0
        self._tickets = count(1)

    def submit(self, by: str, transaction: str, command: Command) -> int:
        """Asks, and does nothing yet."""
        ticket = next(self._tickets)
        submit = self.submits[ticket] = Submit(ticket=ticket, transaction=transaction, by=by, command=command)
        self.note(self.machine.handle(submit, self.now))
        return ticket

    def note(self, effects: list[Effect]) -> FetchRecords | Commit | None:
        """Keeps the answers; returns what is asked of the store."""
        asked = None
        for effect in effects:
            match effect:
                case CommandOutcome():
                    assert effect.ticket not in self.outcomes
                    self.outcomes[effect.ticket] = effect.outcome
                    if isinstance(effect.outcome, Refusal):
                        self.refused(self.submits[effect.ticket], effect.outcome.reason)
                case Fail():
                    assert effect.ticket not in self.outcomes
                    self.outcomes[effect.ticket] = effect
                case FetchRecords() | Commit():
                    assert asked is None
                    asked = effect
                case _:
                    pass
        return asked

    def refused(self, submit: Submit, reason: Reason) -> None:
        """Whoever is refused may ask for the same under another id: it must not have been done under this one, and no
        earlier attempt may still wait."""
        done = self.receipt(submit.transaction)
        assert done is None or (done.by, done.command) != (submit.by, submit.command), f"{reason}, and it was done"
        if reason is not Reason.ID_REUSED:
            same = (submit.transaction, submit.by, submit.command)
            for ticket, other in self.submits.items():
                earlier = ticket < submit.ticket and (other.transaction, other.by, other.command) == same
                assert not earlier or ticket in self.outcomes, f"{reason}, and an earlier attempt waits"

    def run(self, asked: FetchRecords | Commit | None = None) -> None:
        """Until there is nothing to do. `asked`: what the store has not answered yet."""
        while asked is not None or self.machine.next_deadline() is not None:
            event = Tick() if asked is None else self.answer(asked)
            asked = self.note(self.machine.handle(event, self.now))

    def prepare(self) -> Commit:
        """Until there is something to store, and stops there."""
        asked = self.note(self.machine.handle(Tick(), self.now))
        while isinstance(asked, FetchRecords):
            asked = self.note(self.machine.handle(self.answer(asked), self.now))
        assert asked is not None
        return asked

    def answer(self, asked: FetchRecords | Commit) -> Fetched | Committed | Conflicted | Unanswered:
        return self.store.fetch(asked.keys) if isinstance(asked, FetchRecords) else self.store.commit(asked)

    def do(self, by: str, transaction: str, command: Command) -> Receipt | Refusal | Fail:
        """Asks, and has it done."""
        ticket = self.submit(by, transaction, command)
        self.run()
        return self.outcomes[ticket]

    def balance(self, name: str) -> int:
        """As it is stored."""
        revision, value = self.store.values.get(account_key(name), (0, b""))
        record = read_record(account_key(name), value) if revision else None
        return record.balance if isinstance(record, Account) else 0

    def receipt(self, transaction: str) -> Receipt | None:
        """As it is stored."""
        key = transaction_key(transaction)
        revision, value = self.store.values.get(key, (0, b""))
        record = read_record(key, value) if revision else None
        return record if isinstance(record, Receipt) else None

    def held(self, hold: str) -> Held | None:
        """As it is stored."""
        revision, value = self.store.values.get(hold_key(hold), (0, b""))
        record = read_record(hold_key(hold), value) if revision else None
        return record if isinstance(record, Held) else None
