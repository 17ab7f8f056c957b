"""The scheduling and checking of chunks, without a network."""

import random

import pytest

from agentbus.hire._machine import CheckedJob
from bench.hire.checking import simulate


def new_job(size, prices, limit=10**9, record=None):
    return CheckedJob(size, prices, limit, record or {}, adaptive=True, random=lambda: 0.99)


@pytest.mark.parametrize("seed", range(3))
def test_a_cheats_unchecked_chunks_run_again(seed):
    work, wrong, cheats = simulate(random.Random(seed), size=3000, lies=0.5)
    assert (wrong, cheats) == (0, 2)
    assert work < 1.4


def test_a_straggler_is_also_given_to_another_provider():
    job = new_job(2, {"a": 1, "b": 1}, record={"a": 10, "b": 10})
    assert (job.assign("a", 0.0), job.assign("b", 0.0)) == (0, 1)
    job.finished("b", "one", 2.0)
    assert (job.tick(5.9), job.assign("b", 5.9)) == (6.0, None)
    assert (job.tick(6.0), job.assign("b", 6.0)) == (None, 0)
    job.finished("b", "zero", 8.0)
    assert job.done


def test_a_provider_that_fails_three_chunks_gets_no_more():
    job = new_job(10, {"a": 1, "b": 1}, record={"a": 10, "b": 10})
    for index in range(3):
        assert job.assign("a", 0.0) == index
        job.failed("a")
    assert job.assign("a", 0.0) is None
    for index in range(3):
        assert "a" in job.active
        assert job.assign("b", 0.0) == index
        job.finished("b", "right", 0.0)
    assert list(job.active) == ["b"]


def test_an_expensive_provider_only_settles_disputes():
    job = new_job(10, {"dear": 50, "a": 1, "b": 1}, limit=100)
    assert [job.assign(name, 0.0) for name in ("dear", "a", "b")] == [None, 0, 0]
    job.finished("a", "right", 0.0)
    job.finished("b", "wrong", 0.0)
    assert job.assign("dear", 0.0) == 0
    job.finished("dear", "right", 0.0)
    assert job.cheats == ["b"]


def test_a_fast_provider_waits_for_its_results_to_be_checked():
    job = new_job(100, {"fast": 1, "slow": 1})
    while job.assign("fast", 0.0) is not None:
        job.finished("fast", "unchecked", 0.0)
    assert job.runs == 8
    assert job.assign("slow", 0.0) == 0


def test_a_long_chunk_gets_one_spare_copy_after_all_new_chunks():
    job = new_job(4, dict.fromkeys("abc", 1), record={"a": 1000, "b": 1000})
    assert job.assign("a", 0.0) == 0
    for index in (1, 2, 3):
        job.tick(10.0 * index)
        assert job.assign("b", 10.0 * index) == index
        job.finished("b", "short", 10.0 * index + 1)
    assert job.assign("c", 40.0) == 0
    job.tick(100.0)
    assert job.assign("b", 100.0) is None
    job.finished("a", "long", 101.0)
    assert job.done, "the job must not wait for the spare copy of a new provider"


@pytest.mark.parametrize("event", ["spare fails", "original fails", "spare delivers"])
def test_a_checked_chunk_has_one_spare_copy_at_a_time(event):
    job = new_job(2, dict.fromkeys("abcde", 1))
    assert [job.assign(name, 0.0) for name in "abcd"] == [0, 0, 1, 1]
    for name in "cd":
        job.finished(name, "short", 1.0)
    job.tick(10.0)
    assert [job.assign(name, 10.0) for name in "cd"] == [0, None]
    if event == "spare delivers":
        job.finished("c", "right", 11.0)
    else:
        job.failed("c" if event == "spare fails" else "a")
    assert [job.assign(name, 11.0) for name in "de"] == [0, None]


def test_a_spare_copy_of_a_new_provider_is_checked_if_it_delivers():
    job = new_job(2, dict.fromkeys("abc", 1), record={"a": 10, "b": 10})
    assert [job.assign(name, 0.0) for name in "ab"] == [0, 1]
    job.finished("b", "short", 1.0)
    job.tick(10.0)
    assert job.assign("c", 10.0) == 0
    job.finished("c", "unchecked", 11.0)
    assert job.assign("b", 11.0) == 0


def test_the_stored_results_of_a_cheat_run_again():
    record = dict.fromkeys("abc", 1000)
    job = new_job(3, dict.fromkeys("bc", 1), record=record)
    job.restore([(2, "a", "wrong", False, 1.0), (0, "a", "wrong", True, 1.0), (0, "b", "right", True, 1.0)], 3)
    assert list(job.pending) == [0, 1]
    assert job.assign("c", 0.0) == 0
    job.finished("c", "right", 1.0)
    assert (job.cheats, list(job.pending), job.spent, record["a"]) == (["a"], [1, 2], 4, 0)


@pytest.mark.parametrize(
    ("price", "limit", "helps"), [(24, 800, False), (11, 800, False), (24, 1000, True), (10, 800, True)]
)
def test_a_late_provider_does_not_use_up_a_limit_that_was_enough(price, limit, helps):
    record = {}
    job = CheckedJob(40, {"a": 10, "b": 10}, limit, record, adaptive=False, random=random.random)
    job.join("late", price, late=True)
    while busy := [name for name in ("late", "a", "b") if job.assign(name, 0.0) is not None]:
        for name in busy:
            job.finished(name, "right", 0.0)
    assert (job.done, "late" in record) == (True, helps)


@pytest.mark.parametrize(("record", "pending"), [({"a": 0}, [8]), ({"a": 1}, [8]), ({"a": 2}, []), ({}, [])])
def test_a_stored_result_is_checked_if_its_provider_has_lost_its_record(record, pending):
    job = new_job(9, {}, record=record)
    checked = [(index, name, "right", True, 1.0) for index in range(8) for name in "ab"]
    job.restore([*checked, (8, "a", "unchecked", False, 1.0)], 17)
    assert list(job.pending) == pending
