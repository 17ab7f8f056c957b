"""Slow streams have few readings, so neither a restart nor an earlier spike may waste their evidence."""

from dataclasses import replace
from random import Random

import pytest

from agentbus.detection._alarms._model import Reading
from bench.gossip.stream_kinds import DAY_S, HOUR_S, poisson
from bench.gossip.weeks import INTERVAL_S, WatchingFleet


class SlowStream(WatchingFleet):
    def __init__(self, seed=1):
        super().__init__()
        self.rng = Random(seed)
        self.now = 0

    def averages(self, seconds, reading):
        for _ in range(seconds // INTERVAL_S):
            self.observe(self.now, reading(self.rng))
            self.run_round(self.now)
            self.now += INTERVAL_S

    def requests(self, seconds, reading, per_hour=30):
        for _ in range(seconds // INTERVAL_S):
            count = poisson(per_hour * INTERVAL_S / HOUR_S, self.rng)
            for offset_s in sorted(self.rng.uniform(0, INTERVAL_S) for _ in range(count)):
                self.observe(self.now + offset_s, reading(self.rng))
            self.now += INTERVAL_S
            self.run_round(self.now)

    def reports(self):
        """Return the states that were reported since the last call."""
        events, self.events = self.events, []
        return [state for _, state in events]


def failures(share):
    return lambda rng: float(rng.random() < share)


def durations(factor):
    return lambda rng: factor * rng.lognormvariate(-3, 0.8)


def counts(mean):
    return lambda rng: poisson(mean, rng)


@pytest.mark.parametrize("faulty", [0, 6, 90])
def test_a_restart_keeps_the_evidence_of_a_fault(faulty):
    stream = SlowStream()
    stream.averages(DAY_S // 2, counts(30))
    stream.averages(3 * INTERVAL_S, counts(faulty))
    stream.deploy(stream.now)
    stream.averages(2 * INTERVAL_S, counts(faulty))
    assert stream.reports() == ["started"]


@pytest.mark.parametrize("faulty", [6, 90])
def test_a_replacement_continues_an_incident_whose_reading_looks_normal(faulty):
    stream = SlowStream()
    stream.averages(2 * DAY_S, counts(30))
    stream.averages(HOUR_S, counts(faulty))
    incidents = stream._reporter.incidents
    incidents.update({subject: replace(each, reading=Reading(30, 20, 40)) for subject, each in incidents.items()})
    stream.deploy(stream.now)
    stream.averages(HOUR_S, counts(faulty))
    assert stream.reports() == ["started"]


def test_restarts_neither_delay_nor_end_a_silence():
    stream = SlowStream()
    stream.requests(2 * DAY_S, durations(1))
    for expected in ([], ["started"], [], []):
        stream.requests(HOUR_S // 2, durations(1), per_hour=0)
        assert stream.reports() == expected
        stream.deploy(stream.now)


def test_tripled_durations_are_mostly_reported_within_thirty_requests():
    stream = SlowStream()
    stream.requests(8 * DAY_S, durations(1))
    in_time = 0
    for _ in range(15):
        stream.requests(HOUR_S, durations(3))
        in_time += stream.reports() == ["started"]
        stream.requests(6 * HOUR_S, durations(1))
        stream.reports()
    assert in_time >= 13


@pytest.mark.parametrize("share", [0.3, 0.5, 0.99])
def test_an_incident_of_failures_ends_within_hours_of_the_repair(share):
    for seed in range(5):
        stream = SlowStream(seed)
        stream.requests(DAY_S, failures(0.02))
        stream.requests(8 * HOUR_S, failures(share))
        assert stream.reports() == ["started"]
        stream.requests(15 * HOUR_S, failures(0.02))
        assert stream.reports() == ["ended"]


def test_a_share_that_is_often_zero_is_no_outage():
    stream = SlowStream()
    stream.averages(10 * DAY_S, lambda rng: poisson(0.5, rng) / rng.randint(40, 60))
    assert stream.reports() == []


def test_a_spike_in_one_of_two_weeks_does_not_hide_an_outage():
    def latency(mean):
        return lambda rng: mean * rng.lognormvariate(0, 0.15)

    stream = SlowStream()
    stream.averages(8 * DAY_S, latency(60))
    stream.averages(3 * INTERVAL_S, latency(300))
    stream.averages(7 * DAY_S - 5 * INTERVAL_S, latency(60))
    stream.reports()
    stream.deploy(stream.now)
    stream.averages(8 * INTERVAL_S, latency(240))
    assert stream.reports() == ["started"]


def test_the_third_busy_saturday_may_not_lose_its_traffic():
    stream = SlowStream()
    for _ in range(2):
        stream.averages(5 * DAY_S, counts(400))
        stream.averages(DAY_S // 2, counts(1200))
        stream.averages(3 * DAY_S // 2, counts(400))
    stream.averages(5 * DAY_S, counts(400))
    stream.averages(3 * HOUR_S, counts(1200))
    stream.reports()
    stream.deploy(stream.now)
    stream.averages(HOUR_S, counts(240))
    assert stream.reports() == ["started"]
