"""Scheduled changes are normal, also for a process that has restored a profile."""

from copy import deepcopy
from functools import cache
from math import inf, isnan
from random import Random

import pytest

from agentbus.detection._alarms._stored_profile import decode_profile, encode_profile, with_checksum
from agentbus.detection._alarms._stream import WatchedStream

pytestmark = pytest.mark.slow
MONDAY_S = 946_857_600
HOUR = 6
FIRST_FORMAT_BYTES = 7751


def backup(day, hour):
    return 900 if 2 <= hour < 4 else 300


def weekly(day, hour):
    return 1200 if day % 7 == 2 and 20 <= hour < 23 else 300


def shift(day, hour):
    return 800 if day % 7 < 5 and 6 <= hour < 18 else 20


def machine(day, hour):
    return shift(day, hour) - 20


def growing(day, hour):
    return weekly(day, hour) * 1.05 ** (day + hour / 24)


class Process:
    """A stream with a reading every ten minutes, whose schedule is up to ten minutes early or late."""

    def __init__(self):
        self.stream = WatchedStream(5.0, None, 0.5, inf, None)
        self.record = 0
        self.stored = None
        self.state = self.stream.poll(0)

    def restart(self):
        self.stored = encode_profile(self.stream.profile(), b"")
        self.stream = WatchedStream(5.0, None, 0.5, inf, None)

    def run(self, mean, hours, factor=1.0):
        """Return the day and the hour at which each alarm starts."""
        starts, rng = [], Random(self.record)
        for record in range(self.record, self.record + hours * HOUR):
            day, hour = divmod(record / HOUR, 24)
            value = factor * mean(day, hour + (day % 3 - 1) / HOUR) * rng.gauss(1, 0.03)
            self.stream.observe(MONDAY_S + 600 * record, value, record)
            if self.stored:
                self.stream.restore(decode_profile(self.stored, b""))
                self.stored = None
            earlier, self.state = self.state, self.stream.poll(record)
            if self.state.kind not in ("", "learning", earlier.kind):
                starts.append((int(day), int(hour)))
        self.record += hours * HOUR
        return starts


@cache
def _trained(mean):
    process = Process()
    process.run(mean, 14 * 24)
    return process


def trained(mean, hour=0):
    process = deepcopy(_trained(mean))
    assert process.run(mean, hour) == []
    return process


def test_a_nightly_job_is_learned_in_three_nights():
    assert Process().run(lambda day, hour: backup(day, hour - 18), 7 * 24) == [(0, 21), (1, 21), (2, 21)]


@pytest.mark.sampled(3)
@pytest.mark.parametrize("mean", [backup, weekly, shift, machine, growing])
@pytest.mark.parametrize("hour", [0, 11])
def test_replacements_with_similar_levels_have_no_alarm(mean, hour):
    process = trained(mean, hour)
    for factor, days in ((1, 1), (0.7, 1), (1, 1), (1.4, 1), (1, 4)):
        process.restart()
        assert process.run(mean, 24 * days, factor) == []


@pytest.mark.parametrize("mean", [backup, weekly])
@pytest.mark.parametrize("restarts", [False, True])
def test_the_same_jump_at_another_time_is_one_alarm(mean, restarts):
    process = trained(mean, 19)
    if restarts:
        process.restart()
    assert process.run(mean, 1) == []
    assert len(process.run(mean, 2, factor=3)) == 1
    assert process.run(mean, 24) == []


def test_a_much_larger_job_is_an_alarm():
    assert len(trained(backup).run(lambda day, hour: 5 * backup(day, hour) - 1200, 12)) == 1


@pytest.mark.parametrize("mean", [shift, machine])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_machine_that_does_not_start_is_an_alarm_on_each_day(mean, restarts):
    """A night without any work does not show a recovery, so it ends no alarm."""
    process = trained(mean, 2)
    if restarts:
        process.restart()
    assert process.run(lambda day, hour: mean(day, 0), 34) == [(14, 7), (15, 7)][: 2 if mean is shift else 1]
    assert process.state.reading.value < 30
    assert process.state.reading.usual_low > 600


@pytest.mark.parametrize("mean", [backup, shift, growing])
def test_an_outage_soon_after_a_replacement_is_an_alarm_on_consecutive_days(mean):
    process = trained(mean, 11)
    for day in (14, 15):
        process.restart()
        assert process.run(mean, 1) + process.run(mean, 2, 0.2) + process.run(mean, 21) == [(day, 12)]


@pytest.mark.parametrize("factor", [0.2, 3])
def test_a_replacement_with_a_lasting_new_level_has_one_alarm(factor):
    process = trained(backup, 9)
    process.restart()
    assert process.run(backup, 5 * 24, factor) == [(14, 9)]
    assert process.run(backup, 2, factor / 5) == [(19, 9)]


def test_a_profile_of_the_first_format_sets_the_normal_level():
    process = trained(backup, 9)
    process.restart()
    process.stored = with_checksum(b"\x01" + process.stored[1:FIRST_FORMAT_BYTES])
    assert process.run(backup, 2, 0.2) + process.run(backup, 48) == [(14, 9)]


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    "changed", [lambda day, hour: shift(day, hour - 1), lambda day, hour: 20, backup], ids=["later", "idle", "other"]
)
def test_a_changed_schedule_is_learned_again(changed):
    """A change of the weekend needs two weekends."""
    days = {day for day, _ in trained(shift).run(changed, 21 * 24)}
    assert days <= {14, 15, 16, 17, 18} | ({19, 26} if changed is backup else set())


@pytest.mark.parametrize("timestamp_s", [0, 1000 * MONDAY_S, MONDAY_S + 15.4 * 86_400])
def test_a_wrong_timestamp_does_not_erase_the_schedule(timestamp_s):
    process = trained(backup, 12)
    process.stream.observe(timestamp_s, 300, process.record)
    assert process.run(backup, 24) == []
    assert process.stream.archive.known_days == 15


@pytest.mark.parametrize(("offset", "unit"), [(1e9, 1), (0, 1e-200), (0, 1e140), (-500, 1)])
def test_a_stored_profile_keeps_levels_of_any_size(offset, unit):
    process = Process()
    for record in range(200):
        process.stream.observe(600 * record, offset + unit * backup(0, record / HOUR), record)
    profile = process.stream.profile()
    restored = decode_profile(encode_profile(profile, b"a"), b"a")
    assert {round((each - offset) / unit) for each in restored.highs if not isnan(each)} == {300, 900}
    assert decode_profile(encode_profile(profile, b"a"), b"b") is None


def test_overlapping_outages_of_two_weeks_do_not_hide_a_third():
    def mean(day, hour):
        return 60 if (day == 7 and 9 <= hour < 14) or (day == 14 and 11 <= hour < 14) else 300

    process = Process()
    process.run(mean, 21 * 24 + 7)
    process.restart()
    assert process.run(mean, 4) + process.run(mean, 1, 0.2) == [(21, 11)]


def test_a_replacement_finds_an_outage_again_and_its_recovery_is_no_alarm():
    process = trained(shift, 9)
    assert process.run(shift, 2, 0.1) == [(14, 9)]
    process.restart()
    assert process.run(shift, 2, 0.1) + process.run(shift, 48) == [(14, 11)]


def test_extreme_levels_do_not_break_the_schedule():
    process = Process()
    process.run(lambda day, hour: inf if day < 14 else 1e-300, 21 * 24)
    assert process.run(lambda day, hour: 1e-300, 4 * 24) == []


def test_an_outage_that_starts_just_before_a_replacement_is_one_alarm():
    process = trained(backup, 9)
    assert process.run(lambda day, hour: 300 if hour < 9.75 else 60, 1) == []
    process.restart()
    assert process.run(backup, 2, 0.2) + process.run(backup, 24) == [(14, 10)]


def test_a_replacement_that_stands_still_is_an_alarm():
    process = trained(shift, 11)
    process.restart()
    assert process.run(shift, 3, 0) + process.run(shift, 24) == [(14, 11)]


@pytest.mark.parametrize("offset", [1200, -100])
def test_a_missed_shift_is_an_alarm_even_if_the_level_does_not_halve(offset):
    process = Process()
    process.run(lambda day, hour: shift(day, hour) + offset, 8 * 24)
    assert [day for day, _ in process.run(lambda day, hour: shift(day, hour * (day != 9)) + offset, 72)] == [9]


def test_a_shift_on_a_sunday_is_an_alarm():
    assert trained(shift, 6 * 24).run(lambda day, hour: shift(0, hour), 12)


@pytest.mark.parametrize(("mean", "alarms"), [(shift, [(14, 7)]), (machine, [(14, 7)])])
def test_a_weak_first_shift_does_not_make_the_next_shifts_alarms(mean, alarms):
    process = trained(mean, 2)
    process.restart()
    assert process.run(lambda day, hour: min(mean(day, hour), 160), 15) == alarms
    process.run(lambda day, hour: min(mean(day, hour), 160), 7)
    assert process.run(mean, 72) == []


def test_an_outage_that_starts_with_a_replacement_is_one_alarm():
    process = trained(shift, 9)
    process.restart()
    assert process.run(shift, 2, 0.2) + process.run(shift, 48) == [(14, 9)]


@pytest.mark.parametrize(("mean", "scale"), [(shift, 1.0), (shift, 0.7), (backup, 1.4)])
def test_an_outage_from_the_second_reading_of_a_replacement_is_an_alarm(mean, scale):
    def falling(day, hour):
        return mean(day, hour) * (1 if hour < 9.25 else 0.2)

    process = trained(mean, 9)
    process.restart()
    alarms = process.run(falling, 2, scale) + process.run(mean, 24, scale)
    assert alarms in ([(14, 9)], [(14, 10)])
