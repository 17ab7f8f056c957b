"""A stream may have one reading for each request, at any rate."""

import pickle
from itertools import groupby
from random import Random

import pytest

from agentbus.detection._alarms._stream import WatchedStream

HOUR_S, DAY_S = 3600, 86_400


class Requests:
    """A stream whose requests arrive at random times."""

    def __init__(self, silent_s=None, seed=1):
        self.stream = WatchedStream(10.0, None, 0.5, silent_s, None)
        self.rng = Random(seed)
        self.now = 0.0

    def run(self, seconds, per_s, reading=lambda rng: 1.0, poll_s=1.0):
        """Return the kinds of alarm, each with the seconds until it began."""
        began, kinds = self.now, []
        request_s = began + (self.rng.expovariate(per_s) if per_s else seconds + poll_s)
        while self.now < began + seconds:
            self.now += poll_s
            while request_s < self.now:
                self.stream.observe(request_s, reading(self.rng), request_s)
                request_s += self.rng.expovariate(per_s)
            kinds.append((self.stream.poll(self.now).kind.replace("learning", ""), self.now - began))
        return [next(group) for kind, group in groupby(kinds, key=lambda each: each[0]) if kind]


def failures(share):
    return lambda rng: float(rng.random() < share)


def durations(factor):
    return lambda rng: factor * rng.lognormvariate(-3, 1)


@pytest.mark.parametrize(("normal", "faulty"), [(failures(0.02), failures(0.5)), (durations(1), durations(3))])
@pytest.mark.parametrize(("per_s", "limit_s"), [(5 / HOUR_S, 12 * HOUR_S), (0.1, 1800), (10, 60), (300, 60)])
def test_a_fault_is_one_anomaly_at_any_rate(normal, faulty, per_s, limit_s):
    requests, poll_s = Requests(), limit_s / 60
    assert requests.run(5 * limit_s, per_s, normal, poll_s) == []
    ((kind, delay_s),) = requests.run(1.5 * limit_s, per_s, faulty, poll_s)
    assert (kind, delay_s < limit_s) == ("anomaly", True)
    assert requests.stream.poll(requests.now).kind == "anomaly"
    requests.run(3 * limit_s, per_s, normal, poll_s)
    assert requests.stream.poll(requests.now).kind == ""


def test_the_memory_does_not_depend_on_the_rate():
    slow, fast = Requests(), Requests()
    slow.run(20, 2, durations(1))
    fast.run(20, 2000, durations(1))
    assert len(pickle.dumps(fast.stream)) < 1.05 * len(pickle.dumps(slow.stream))


def test_failures_that_cease_are_no_alarm():
    requests = Requests()
    assert requests.run(600, 10, failures(0.05)) + requests.run(600, 10, failures(0)) == []


def test_frequent_short_bursts_become_normal():
    requests = Requests()
    requests.run(600, 5, durations(1))
    for seconds in (10, 20, 15, 20, 10, 20, 40, 20):
        assert requests.run(seconds, 5, durations(10)) + requests.run(100, 5, durations(1)) == []
    assert [kind for kind, _ in requests.run(300, 5, durations(10))] == ["anomaly"]


@pytest.mark.parametrize("interval_s", [600, HOUR_S, 6 * HOUR_S])
def test_the_first_pauses_of_a_slow_stream_are_no_silence(interval_s):
    for seed in range(20):
        requests = Requests(seed=seed)
        requests.stream.observe(0.0, 1.0, 0.0)
        assert requests.run(20 * interval_s, 1 / interval_s, durations(1), poll_s=interval_s / 5) == []


def test_a_stream_that_stops_after_its_first_reading_becomes_silent():
    requests = Requests()
    requests.stream.observe(0.0, 1.0, 0.0)
    assert [kind for kind, _ in requests.run(3 * DAY_S, 0, poll_s=HOUR_S)] == ["silent"]


@pytest.mark.parametrize(("silent_s", "nightly"), [(None, []), (1800, ["silent"])])
def test_missing_readings_are_silence_only_at_hours_that_have_readings(silent_s, nightly):
    requests = Requests(silent_s)
    for _ in range(2):
        requests.run(10 * HOUR_S, 0.03, poll_s=60)
        night = requests.run(14 * HOUR_S, 0, poll_s=60)
    assert [kind for kind, _ in night] == nightly
    assert requests.run(3 * HOUR_S, 0.03, poll_s=60) == []
    assert [kind for kind, _ in requests.run(HOUR_S, 0, poll_s=60)] == ["silent"]
