"""The decisions of lanes and partitions, and what a record passes on to the next holder."""

from math import inf

import pytest

from agentbus.entities import _due_index
from agentbus.entities._codec import EntityPartition
from agentbus.entities._cycles import WaitEdge, cycle_broken_by
from agentbus.entities._events import CommittedJob, LogEvent, _select_returned_key, letter_headers
from agentbus.entities._handover import PartitionState
from agentbus.entities._machine import MAX_LANES, MAX_UNVERIFIED, READ_AHEAD_BYTES, BatchRoom, Partition
from agentbus.entities._model import ABSENT, NO_KEY, KeyEntry, OutgoingEvent, Reminder, checked_key
from agentbus.entities._records import decode_record, encode_record
from agentbus.entities._workers import KeyedRequest
from agentbus.errors import SchemaMismatch
from agentbus.messaging._durable._retry_policy import Attempts

BELL = Reminder(5.0, "bell", b"")
WITH_BELL = KeyEntry(b"", (BELL,))


def event(sequence, size=1):
    return LogEvent(None, sequence, float(sequence), size, None, {})


def lane_with(*sequences, entry=ABSENT, size=1):
    lane = Partition(0, position=10, time_s=10.0).lane("k")
    lane.set_entry(entry)
    for sequence in sequences:
        lane.add(event(sequence, size))
    return lane


def taken_over(lane, *, crashed=False):
    record = EntityPartition.FromString(encode_record(lane.partition, EntityPartition()))
    return decode_record(0, record, crashed=crashed).lanes["k"]


def test_a_small_event_does_not_overtake_a_spilled_event():
    lane = lane_with(1, 2, size=2 * READ_AHEAD_BYTES)
    lane.add(event(3))
    assert ([each.sequence for each in lane.events], lane.resume, lane.last) == ([1], 2, 3)


def test_a_refill_takes_neither_handled_events_nor_those_beyond_the_position():
    lane = taken_over(lane_with(2, 3))
    lane.refill([event(1), event(2), event(3), event(4)], 4)
    assert ([each.sequence for each in lane.events], lane.resume) == ([2, 3], 0)


def test_a_reminder_waits_for_spilled_events():
    lane = taken_over(lane_with(2))
    lane.set_entry(WITH_BELL)
    assert lane.next_work() is None


def test_a_reminder_that_has_started_is_retried_before_an_earlier_event():
    lane = lane_with(2, entry=WITH_BELL)
    assert lane.next_work() == event(2)
    lane.history.attempts = Attempts(1, 1)
    assert lane.next_work() == BELL


def test_a_request_waits_for_earlier_events_and_reminders():
    lane = lane_with(2, entry=WITH_BELL)
    lane.requests.append(request := KeyedRequest(None, None, "k", after=2, time_s=3.0))
    assert lane.next_work() == event(2)
    lane.finish(2)
    assert lane.next_work() is request
    request.time_s = 6.0
    assert lane.next_work() == BELL


def test_a_key_stays_suspect_until_the_events_from_before_the_crash_are_handled():
    lane = taken_over(lane_with(1, 2), crashed=True)
    lane.refill([event(1), event(2)], 2)
    lane.finish(1)
    assert lane.history.crashes == 1
    lane.finish(2)
    assert lane.history.crashes == 0


@pytest.mark.parametrize(
    ("running", "crashed", "expected"), [(True, True, (1, False)), (True, False, (0, True)), (False, True, (0, False))]
)
def test_a_crash_counts_only_against_a_running_attempt(running, crashed, expected):
    lane = lane_with(1)
    lane.history.attempts, lane.history.sequence, lane.history.running = Attempts(2, 2), 1, running
    lane = taken_over(lane, crashed=crashed)
    assert (lane.history.crashes, lane.history.running) == expected
    assert lane.history.attempts == Attempts(2, 2)


def test_a_record_lists_an_uncommitted_event_without_the_attempts_of_the_next_event():
    lane = lane_with(1, 2)
    lane.finish(1)
    lane.add_outcome(1)
    lane.history.attempts, lane.history.sequence = Attempts(1, 1), 2
    assert (taken_over(lane).first, taken_over(lane).history.attempts) == (1, None)


def test_a_record_lists_only_the_unverified_events_that_are_unfinished():
    lane = lane_with(2)
    lane.unverified = {1, 2}
    assert taken_over(lane).unverified == {2}


@pytest.mark.parametrize(("name", "value"), [("attempts", Attempts(1, 1)), ("crashes", 1), ("entry", WITH_BELL)])
def test_a_record_lists_a_key_whose_only_work_is_a_reminder(name, value):
    lane = lane_with()
    assert not list(lane.partition.open_keys())
    setattr(lane if name == "entry" else lane.history, name, value)
    assert taken_over(lane).key == "k"


def test_a_record_releases_a_partition_only_with_its_last_outcome():
    lane, holder = lane_with(), EntityPartition(holder="a")
    lane.add_outcome()
    for state in (PartitionState.SURPLUS, PartitionState.DRAINING, PartitionState.RELEASING):
        lane.partition.enter(state, 0.0)
    assert EntityPartition.FromString(encode_record(lane.partition, holder)).holder == "a"
    lane.partition.take_outcomes(BatchRoom(9))
    assert EntityPartition.FromString(encode_record(lane.partition, holder)).holder == ""


@pytest.mark.parametrize(("keys", "unverified"), [(MAX_LANES, 0), (1, MAX_UNVERIFIED)])
def test_a_partition_is_full_at_the_limits_of_its_record(keys, unverified):
    partition = Partition(0)
    partition.unverified = unverified
    for key in range(keys):
        partition.lane(str(key))
    assert partition.full


@pytest.mark.parametrize("limit", [{"writes": 2}, {"size": 1}, {"inline_bytes": 1}])
def test_a_commit_leaves_the_outcomes_that_do_not_fit(limit):
    lane = lane_with()
    for state in (b"1", b"2"):
        lane.add_outcome(entry=KeyEntry(state), events=[OutgoingEvent("s", state)])
    assert len(lane.partition.take_outcomes(BatchRoom(**{"writes": 9} | limit))) == 1
    assert lane.partition.outbox == [OutgoingEvent("s", b"1")]


def test_a_rewind_forgets_everything_about_the_lost_events():
    lane = taken_over(lane_with(7))
    lane.history.attempts, lane.history.sequence, lane.unverified = Attempts(1, 1), 7, {7}
    lane.partition.rewind(6)
    assert (lane.partition.position, lane.first, lane.history.attempts, lane.unverified) == (6, 0, None, set())


def test_the_due_index_does_not_mark_a_lane_that_is_already_open():
    lane = lane_with()
    lane.partition.due.set("k", 1.0)
    assert not lane.partition.next_due().indexed


def test_an_outdated_due_time_does_not_delay_a_reminder():
    index = _due_index.DueIndex()
    index.set("k", 1.0)
    index.merge("k", 9.0)
    assert index.next_s == 1.0
    index.set("k", inf)
    assert index.next_s == inf


def test_forgotten_due_times_are_loaded_again(monkeypatch):
    monkeypatch.setattr(_due_index, "MAX_KEYS", 2)
    index = _due_index.DueIndex()
    index.horizon_s = inf
    for due_s, key in enumerate("abcd"):
        index.set(key, due_s)
    assert not index.needs_loading(0)
    index.set("a", 50)
    index.set("b", 50)
    assert index.needs_loading(0)


@pytest.mark.parametrize("key", [True, b"k", "", "é" * 129])
def test_an_unusable_key_is_refused(key):
    with pytest.raises(SchemaMismatch, match="not a usable key"):
        checked_key(key)


@pytest.mark.parametrize("other", [WaitEdge("c", "b", True), WaitEdge("c", "b", False, needs_slot=True)])
def test_a_request_is_not_refused_if_another_wait_ends_the_cycle(other):
    victim = WaitEdge("b", "c", True)
    assert cycle_broken_by(victim, {"c": [WaitEdge("c", "b", False)]})
    assert not cycle_broken_by(victim, {"c": [other]})


@pytest.mark.parametrize(("keys_now", "target"), [("abc", "a"), ("xb", "x"), ("xy", NO_KEY), ("x", NO_KEY)])
def test_a_dead_letter_returns_only_to_a_key_that_has_certainly_not_handled_it(keys_now, target):
    failed, returned = event(1), event(2)
    failed.targets = {"a": [], "b": []}
    returned.job = CommittedJob("s", b"", letter_headers("a", failed), 1, 1.0)
    returned.targets = {key: [] for key in keys_now}
    returned.returned = True
    _select_returned_key(returned)
    assert list(returned.targets) == [target]
    assert letter_headers(target, returned) == {}, "a second failure must keep the original keys"
