"""The shares of several processes in one account, without any I/O: nothing is spent beyond the limit."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from agentbus.conversations.budgets._machine import BudgetShare, allowed
from agentbus.conversations.budgets._model import Account, Hold

LIMIT = 100


def share(name: str) -> BudgetShare:
    return BudgetShare(Hold(f"{name}/1", name, 1))


def test_a_share_takes_what_waits_and_gives_back_what_was_not_used() -> None:
    one, two = share("one"), share("two")
    settled = one.settle(Account("tokens"), LIMIT, [30, 80, 30])
    one.writing(settled)
    assert not one.take(30), "nobody knows yet whether it was stored"
    one.stored(settled)
    assert [one.take(30), one.take(30), one.take(1)] == [True, True, False]
    refused = two.settle(settled.account, LIMIT, [50])
    assert (refused.top, refused.possible) == (0, 100), "the other one may give something back"
    one.end(30, 10)
    one.end(30, 10)
    back = one.settle(settled.account, LIMIT, [])
    assert (back.account.spent, back.account.reserved) == (20, 8), "some is kept for the next calls"
    one.writing(back)
    one.stored(back)
    rest = one.settle(back.account, LIMIT, [])
    assert rest.account == Account("tokens", limit=LIMIT, spent=20)


def test_what_was_given_back_is_not_taken_again_without_a_write() -> None:
    one = share("one")
    former = one.settle(Account("tokens"), LIMIT, [10])
    one.writing(former)
    one.stored(former)
    back = one.settle(former.account, LIMIT, [])
    one.writing(back)
    one.stored(back)
    out_of_date = one.settle(former.account, LIMIT, [10])
    assert out_of_date.account == former.account
    assert one.changes(former.account, out_of_date)


def test_a_killed_share_stays_reserved() -> None:
    account = share("killed").settle(Account("calls"), 3, [1, 1]).account
    mine = share("mine").settle(account, 3, [1, 1], gone={"killed/1"})
    assert (mine.top, mine.possible, mine.account.reserved) == (1, 1, 3)


def test_a_warning_comes_once_for_each_limit() -> None:
    one = share("one")
    one.used = 79
    account = one.settle(Account("calls"), 100, []).account
    one.settled, one.used = 79, 80
    first = one.settle(account, 100, [])
    one.settled = 80
    again, lower, higher = (one.settle(first.account, limit, []).warns for limit in (100, 90, 101))
    assert (first.warns, again, lower, higher) == (True, False, False, False)
    one.used = 81
    assert one.settle(first.account, 101, []).warns


def test_a_keeper_stores_only_what_a_node_may_change() -> None:
    other, mine = Hold("a/1", "a", 1, reserved=3), Hold("b/1", "b", 1, reserved=2)
    before = Account("calls", limit=10, spent=4, warned=0, holds=(other, mine))
    more, less = (replace(before, holds=(other, replace(mine, reserved=reserved))) for reserved in (3, 0))
    assert allowed(before, more, 10, "b") == more
    for untrue in (
        replace(before, spent=3),
        replace(before, spent=2**63),
        replace(before, unit="tokens"),
        replace(before, scope="s"),
        replace(before, holds=(mine,)),
        replace(before, holds=(other, mine, Hold("a/2", "b", 1))),
        replace(before, holds=(other, mine, Hold("b/2", "a", 1))),
    ):
        with pytest.raises(ValueError, match=r"it changes the reservations|it reduces"):
            allowed(before, untrue, 10, "b")
    with pytest.raises(OverflowError):
        allowed(before, replace(more, spent=5), 10, "b")
    assert allowed(before, replace(before, spent=9), 10, "b").spent == 9, "a call did cost more than its maximum"
    assert allowed(before, replace(less, limit=10, warned=10), 5, "b") == replace(less, limit=5, warned=5)
    with pytest.raises(OverflowError):
        allowed(before, replace(before, spent=5), 5, "b")


@dataclass
class Process:
    share: BudgetShare
    calls: list[int] = field(default_factory=list[int])
    spent: int = 0


class Processes(RuleBasedStateMachine):
    """Processes call, settle and are killed. Some changes are stored, though nobody is told."""

    def __init__(self) -> None:
        super().__init__()
        self.account = self.former = Account("tokens")
        self.processes = [Process(share(str(number))) for number in range(3)]
        self.killed = 0  # what killed processes have spent
        self.names = 3

    @rule(number=st.integers(0, 2), most=st.integers(0, 40))
    def begin(self, number: int, most: int) -> None:
        process = self.processes[number]
        if process.share.take(most):
            process.calls.append(most)

    @rule(number=st.integers(0, 2), part=st.floats(0, 1))
    def end(self, number: int, part: float) -> None:
        process = self.processes[number]
        if process.calls:
            most = process.calls.pop()
            process.share.end(most, int(most * part))
            process.spent += int(most * part)

    @rule(
        number=st.integers(0, 2),
        waiting=st.lists(st.integers(1, 40), max_size=3),
        outcome=st.sampled_from(["stored", "stored", "refused", "stored, but unknown", "lost", "out of date"]),
    )
    def settle(self, number: int, waiting: list[int], outcome: str) -> None:
        mine = self.processes[number].share
        read = self.former if outcome == "out of date" else self.account
        settlement = mine.settle(read, LIMIT, waiting)
        if not mine.changes(read, settlement):
            mine.stored(settlement)
            return
        assert allowed(read, settlement.account, LIMIT, mine.id.partition("/")[0]) == settlement.account
        mine.writing(settlement)
        if outcome.startswith("stored"):
            self.former, self.account = self.account, settlement.account
        if outcome == "stored":
            mine.stored(settlement)
        if outcome == "refused" or (read is not self.account and outcome == "out of date"):
            mine.refused()

    @rule(number=st.integers(0, 2))
    def kill(self, number: int) -> None:
        killed = self.processes[number]
        self.killed += killed.spent + sum(killed.calls)
        self.processes[number] = Process(share(str(self.names)))
        self.names += 1

    @invariant()
    def never_overspends(self) -> None:
        assert self.account.spent + self.account.reserved <= LIMIT
        possible = self.killed + sum(each.spent + sum(each.calls) for each in self.processes)
        assert possible <= self.account.spent + self.account.reserved, "each cost is spent or reserved in the account"


Processes.TestCase.settings = settings(max_examples=60, stateful_step_count=40, deadline=None)
TestProcesses = Processes.TestCase
