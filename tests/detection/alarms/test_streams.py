"""What counts as an alarm on one stream."""

from itertools import groupby
from math import inf, nan, sin, tau
from random import Random

import pytest

from agentbus.detection import Alarms
from agentbus.detection._alarms._stream import WatchedStream
from agentbus.detection.detectors import Novelty, make
from agentbus.errors import ConfigurationError


def kinds(values, detector=None, silent_s=None, stuck_records=None):
    """Return the alarm after each of the values, which are 5 minutes apart."""
    stream, found = WatchedStream(10.0, detector, 0.5, silent_s, stuck_records), []
    for number, value in enumerate(values):
        stream.observe(300.0 * number, value, 300.0 * number)
        found.append(stream.poll(300.0 * number).kind.replace("learning", ""))
    return found


def alarms(values, **options):
    return [kind for kind, _ in groupby(kinds(values, **options)) if kind]


def cycle():
    rng = Random(1)
    return [(200 + 100 * sin(tau * number / 288)) * rng.gauss(1, 0.03) for number in range(600)]


@pytest.mark.parametrize("factor", [0.5, 1.5, 100])
def test_each_shift_is_an_alarm_for_as_long_as_it_lasts(factor):
    values = [value * (factor if 100 <= number % 250 < 150 else 1) for number, value in enumerate(cycle())]
    found = kinds(values)
    assert {*found[110:150], *found[360:400]} == {"anomaly"}
    assert {*found[:100], *found[170:350], *found[420:]} == {""}


def test_a_permanent_shift_becomes_normal_after_a_day():
    found = kinds([value + 500 * (number > 100) for number, value in enumerate(cycle())])
    assert (found[380], set(found[420:])) == ("anomaly", {""})


@pytest.mark.parametrize("glitch", [nan, inf, -1e9, 0.0])
def test_single_glitches_are_no_alarm(glitch):
    assert alarms([glitch if number % 70 == 69 else value for number, value in enumerate(cycle())]) == []


@pytest.mark.parametrize("start", [60, 216, 400])
def test_a_stuck_sensor_is_one_alarm(start):
    values = cycle()
    values[start : start + 70] = [values[start]] * 70
    assert alarms(values) == ["stuck"]
    assert "stuck" not in alarms(values, stuck_records=inf)


def test_constant_and_coarse_streams_are_not_stuck():
    rng = Random(2)
    assert alarms([3.0] * 300) == alarms([float(rng.random() < 0.05) for _ in range(1500)]) == []
    assert alarms([3.0] * 30, stuck_records=20) == ["stuck"]


def test_a_long_gap_is_silence_and_its_end_is_no_anomaly():
    values = cycle()
    values[110:180] = [nan] * 70
    assert (alarms(values), alarms(values, silent_s=inf), alarms([nan] * 9)) == (["silent"], [], ["silent"])


def test_a_chosen_detector_finds_a_spike():
    values = [float(number % 7) for number in range(100)]
    assert alarms([*values, 50.0, *values], detector=make("default")) == ["anomaly"]


@pytest.mark.parametrize(
    "options",
    [
        {"metric": ""},
        {"metric": "a\nb"},
        {"threshold": 0.3},
        {"silent_s": nan},
        {"stuck_records": 1},
        {"detector": Novelty},
    ],
)
def test_watch_names_the_invalid_argument(options):
    with pytest.raises(ConfigurationError, match=next(iter(options))):
        Alarms().watch(**{"metric": "rate", **options})


def test_unwatch_makes_room_at_the_limit_of_metrics():
    agent = Alarms()
    for number in range(1000):
        agent.observe(str(number), None)
    with pytest.raises(ConfigurationError, match="1000 metrics"):
        agent.observe("more", 1)
    agent.unwatch("0")
    agent.observe("more", 1)


@pytest.mark.parametrize(
    "reading",
    [
        lambda rng, age: rng.gauss(100 + 10 * min(age, 20), 5),
        lambda rng, age: nan if 0 < age < 9 else rng.gauss(200 if age else 100, 5),
        lambda rng, age: rng.expovariate(0.05 if age else 1),
        lambda rng, age: 0.0 if age else rng.gauss(100, 5),
        lambda rng, age: rng.gauss(50, 7) if age else 0.0,
    ],
    ids=["ramp", "after a gap", "skewed", "outage", "errors"],
)
def test_a_fault_is_one_anomaly_and_its_recovery_is_none(reading):
    rng = Random(3)
    found = kinds([reading(rng, number - 400 if 400 < number < 500 else 0) for number in range(600)])
    assert (set(found[435:500]), {*found[:400], *found[525:]}) == ({"anomaly"}, {""})


def test_a_stream_may_rest_only_at_a_limit_where_it_has_rested_before():
    assert set(kinds([min(value, 270.0) for value in cycle()])[200:]) == {""}
    assert alarms([float(number % 5) for number in range(200)] + [4.0] * 200)[-1] == "stuck"


def test_working_days_are_normal_after_the_first():
    rng = Random(4)
    days = [rng.gauss(100 + peak * sin(tau * step / 576) ** 4, 8) for peak in (99, 99, 900, 900) for step in range(288)]
    assert set(kinds(days)[3 * 288 :]) == {""}


def test_a_longer_interval_is_learned_after_two_pauses():
    assert alarms([1.0] * 30 + [*[nan] * 29, 1.0] * 8) == ["silent", "silent"]
