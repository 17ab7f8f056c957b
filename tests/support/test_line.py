"""The order of waiting work."""

from __future__ import annotations

from math import inf

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agentbus._support._line import Line, Rank


def filled(**ranks: Rank) -> Line[str]:
    """Return a line with 100 items for each rank, such as ``a0`` to ``a99``."""
    line = Line[str]()
    for name, rank in ranks.items():
        for number in range(100):
            line.add(f"{name}{number}", rank)
    return line


def initials(line: Line[str], count: int) -> str:
    return "".join(line.take()[0] for _ in range(count))


def test_line_keeps_the_order_of_equal_items() -> None:
    line = filled(a=Rank())
    assert [line.take() for _ in range(100)] == [f"a{number}" for number in range(100)]
    with pytest.raises(IndexError):
        line.take()


def test_line_gives_every_tenth_grant_to_the_lower_priorities_in_turn() -> None:
    assert initials(filled(c=Rank(-1), b=Rank(0), a=Rank(5)), 30) == "aaaaaaaaacaaaaaaaaabaaaaaaaaac"


def test_line_lets_tenants_take_turns() -> None:
    assert initials(filled(a=Rank(0, "a"), b=Rank(0, "b"), c=Rank(0, "c")), 6) == "abcabc"


def test_line_lets_a_sender_reorder_only_its_own_items() -> None:
    line = filled(a=Rank(0, "", "honest"), b=Rank(9, "one", "greedy"), c=Rank(9, "two", "greedy"))
    assert initials(line, 8) == "abacabac"


def test_line_serves_a_tenant_by_deadline_and_every_tenth_time_by_age() -> None:
    line = Line[int]()
    line.add(-1)
    for number in range(20):
        line.add(number, deadline_s=100 - number)
    assert [line.take() for _ in range(11)] == [*range(19, 10, -1), -1, 10]


def test_line_forgets_the_deadline_of_a_removed_item() -> None:
    line = Line[str]()
    for item, deadline_s in {"a": 1, "b": 2, "c": 3}.items():
        line.add(item, deadline_s=deadline_s)
    assert line.remove("a")
    assert not line.remove("a")
    line.add("a", deadline_s=4)
    assert initials(line, 3) == "bca"


def test_line_skips_a_blocked_tenant() -> None:
    line = filled(a=Rank(1, "a"), b=Rank(0, "b"))
    line.block("a")
    line.add("a-new", Rank(2, "a"))
    assert initials(line, 3) == "bbb"
    line.block("b")
    assert not line.is_ready
    line.unblock("a")
    assert line.take() == "a-new"


def test_line_starves_no_priority_of_a_tenant_that_is_blocked_after_each_grant() -> None:
    line = filled(a=Rank(2, "t"), b=Rank(1, "t"), c=Rank(0, "t"))
    taken = ""
    for _ in range(20):
        taken += initials(line, 1)
        line.block("t")
        line.unblock("t")
    assert taken == "aaaaaaaaabaaaaaaaaac"


def test_line_skips_a_blocked_rank_until_neither_it_nor_its_tenant_is_blocked() -> None:
    line = filled(a=Rank(1, "t"), b=Rank(0, "t"))
    line.block(Rank(1, "t"))
    line.block("t")
    line.unblock("t")
    assert initials(line, 2) == "bb"
    line.unblock(Rank(1, "t"))
    assert initials(line, 2) == "aa"


def test_line_forecasts_its_order_without_changing_it() -> None:
    line = filled(a=Rank(1, "a"), b=Rank(0, "b"), c=Rank(1, "c"), d=Rank(sender="other"))
    line.add("soon", Rank(1, "a"), deadline_s=1)
    initials(line, 3)
    assert line.forecast() == [line.take() for _ in range(len(line))]


def test_line_takes_the_newest_item_of_the_tenant_whose_turn_it_is() -> None:
    line = filled(a=Rank(1), b=Rank(0))
    assert (line.take(newest=True), line.take()) == ("a99", "a0")


NAMES = st.sampled_from(["", "a", "b"])
RANKS = st.builds(Rank, st.integers(-1, 1), NAMES, NAMES)
STEPS = st.tuples(
    st.sampled_from(["add", "add", "take", "remove", "block", "unblock"]),
    st.integers(0, 8),
    RANKS,
    st.sampled_from([1.0, 2.0, inf]),
)


@settings(max_examples=100, deadline=None)
@given(st.lists(STEPS, max_size=60))
def test_line_yields_each_item_once_and_keeps_nothing(steps: list[tuple[str, int, Rank, float]]) -> None:
    line = Line[int]()
    waiting: dict[int, Rank] = {}
    blocked: set[str] = set()
    for action, item, rank, deadline_s in steps:
        if action == "add":
            line.add(item, rank, deadline_s)
            waiting.setdefault(item, rank)
        elif action == "remove":
            assert line.remove(item) == (waiting.pop(item, None) is not None)
        elif action == "block":
            line.block(rank.tenant)
            blocked.add(rank.tenant)
        elif action == "unblock":
            line.unblock(rank.tenant)
            blocked.discard(rank.tenant)
        elif line.is_ready:
            assert waiting.pop(line.take()).tenant not in blocked
        assert list(line) == list(waiting)
        assert line.is_ready == any(each.tenant not in blocked for each in waiting.values())
    for tenant in blocked:
        line.unblock(tenant)
    assert sorted(line.take() for _ in waiting) == sorted(waiting)
    assert (line._senders, line._tenants, line._ready) == ({}, {}, {})  # pyright: ignore[reportPrivateUsage]
