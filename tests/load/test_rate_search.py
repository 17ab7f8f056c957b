"""The search for the highest rate, against agents that bear a known one."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agentbus.load._rate_search import CHANCES, FINE, LEAST, RateSearch, messages_for


def searched(first: float, capacity: float) -> tuple[RateSearch, int]:
    search, steps = RateSearch(first), 0
    while search.rate is not None:
        search.tell(search.rate <= capacity)
        steps += 1
    return search, steps


@given(st.floats(0.1, 1e5), st.floats(0.1, 1e5))
def test_the_highest_rate_is_found_wherever_the_search_begins(first: float, capacity: float) -> None:
    search, steps = searched(first, capacity)
    assert search.held <= capacity
    assert search.held >= capacity * (1 - FINE) * 0.999
    assert steps < 90


def test_from_a_good_guess_few_steps_are_enough() -> None:
    _, steps = searched(75.0, 98.0)
    assert steps <= 5 * CHANCES


def test_one_stall_does_not_end_the_growth() -> None:
    search = RateSearch(100.0)
    search.tell(False)
    assert (search.rate, search.broke) == (100.0, float("inf"))
    search.tell(True)
    assert search.held == 100.0
    assert search.rate is not None
    assert search.rate > 100.0


def test_agents_that_never_hold_the_limit_end_the_search() -> None:
    search, steps = searched(100.0, 0.0)
    assert search.held == 0.0
    assert search.broke < 2 * LEAST
    assert steps <= CHANCES * 12


@pytest.mark.parametrize(("percentile", "count"), [(50, 100), (90, 100), (99, 1000), (99.9, 10_000), (100, 1000)])
def test_a_percentile_needs_so_many_messages(percentile: float, count: int) -> None:
    assert messages_for(percentile) == count


def latencies(rate: float, service_s: float, count: int) -> list[float]:
    """Of messages that are due evenly, at an agent that takes one after another."""
    free_s, found = 0.0, list[float]()
    for number in range(count):
        due_s = number / rate
        free_s = max(free_s, due_s) + service_s
        found.append(free_s - due_s)
    return sorted(found)


def test_an_agent_that_takes_10_ms_bears_just_below_100_a_second() -> None:
    search = RateSearch(75.0)
    while search.rate is not None:
        count = messages_for(99)
        search.tell(latencies(search.rate, 0.010, count)[count * 99 // 100 - 1] <= 0.050)
    assert 95 <= search.held <= 100.5
