"""The rate of a handler is quiet in its first week, but reports the loss of steady traffic from the first hour."""

from random import Random

import pytest

from agentbus.detection._alarms._handler_streams import INTERVAL_S, RateStream
from agentbus.detection._alarms._level_archive import SLOT_S

MINUTE = round(60 / INTERVAL_S)
HOUR = 60 * MINUTE


class Traffic:
    def __init__(self, now=0.0):
        self.stream = RateStream(10.0)
        self.now = now

    def alarms(self, calls):
        """Pass the calls of each interval, and return the number of intervals with an alarm."""
        alarms = 0
        for count in calls:
            self.stream.add(count, self.now, self.now)
            alarms += self.stream.poll(self.now).kind == "anomaly"
            self.now += INTERVAL_S
        return alarms


def bursts(intervals, chance, rng):
    return [rng.randrange(1, 20) * (rng.random() < chance) for _ in range(intervals)]


@pytest.mark.parametrize(
    "calls",
    [
        pytest.param([0] * 2 * HOUR + [*range(HOUR)], id="morning"),
        pytest.param([0] * 2 * HOUR + [240] * HOUR + [0] * HOUR, id="nightly job"),
        pytest.param([6] * HOUR + [600] * HOUR + [6] * HOUR, id="rush"),
    ],
)
def test_the_first_rise_of_a_rate_and_its_end_are_no_incident(calls):
    assert Traffic().alarms(calls) == 0


def test_a_rise_is_an_incident_if_the_previous_week_had_none():
    traffic = Traffic()
    traffic.alarms([60] * 2 * HOUR)
    traffic.now = 7 * 86_400.0
    assert traffic.alarms([60] * 10 * MINUTE) == 0
    assert traffic.alarms([600] * MINUTE)


@pytest.mark.parametrize("left", [0, 12])
@pytest.mark.parametrize("idle_minutes", [0, 3, 45])
def test_the_loss_of_steady_traffic_is_an_incident_in_the_first_hour(idle_minutes, left):
    traffic = Traffic(SLOT_S - 60)
    assert traffic.alarms([0] * idle_minutes * MINUTE + [60] * 5 * MINUTE) == 0
    assert traffic.alarms([left] * MINUTE)


def test_the_loss_of_traffic_that_has_risen_is_an_incident():
    traffic = Traffic()
    assert traffic.alarms([30] * HOUR + [600] * HOUR) == 0
    assert traffic.alarms([0] * MINUTE)


def test_a_pause_between_bursts_is_no_incident_but_a_long_pause_is():
    traffic = Traffic()
    assert traffic.alarms(bursts(1_000, 0.2, Random(1))) == 0
    assert traffic.alarms([0] * 80) == 0
    assert traffic.alarms([0] * 220)


@pytest.mark.parametrize("seed", range(3))
def test_bursts_that_become_a_little_rarer_after_a_pause_are_no_incident(seed):
    rng = Random(seed)
    assert Traffic().alarms([*bursts(1_000, 0.2, rng), *[0] * 60, *bursts(2_000, 0.12, rng)]) == 0


@pytest.mark.parametrize("seed", range(3))
def test_bursts_that_fade_in_the_first_night_are_no_incident(seed):
    rng, traffic = Random(seed), Traffic()
    assert traffic.alarms([*bursts(HOUR, 0.2, rng), *[0] * 60]) == 0
    for hour in range(1, 8):
        assert traffic.alarms(bursts(HOUR, 0.2 * 0.75**hour, rng)) == 0


@pytest.mark.parametrize("seed", range(3))
def test_the_loss_of_most_bursts_is_an_incident(seed):
    rng, traffic = Random(seed), Traffic()
    assert traffic.alarms(bursts(HOUR, 0.5, rng)) == 0
    assert traffic.alarms(bursts(HOUR, 0.05, rng))
