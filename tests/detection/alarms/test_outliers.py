"""A few extreme readings neither start an incident nor hide a later one."""

from math import inf

import pytest

from tests.detection.alarms.test_requests import Requests, durations, failures


@pytest.mark.parametrize(
    ("value", "times_s"), [(inf, [0]), (-inf, [0]), (30.0, [0]), (600.0, [30, 60]), (inf, [10, 40, 70, 100])]
)
def test_early_outliers_do_not_define_the_normal_level(value, times_s):
    requests = Requests()
    for time_s in times_s:
        requests.run(time_s - requests.now, 2, durations(1))
        requests.stream.observe(requests.now, value, requests.now)
    assert requests.run(400, 2, lambda rng: rng.lognormvariate(-3, 0.5)) == []
    assert [kind for kind, _ in requests.run(60, 2, durations(10))] == ["anomaly"]


@pytest.mark.parametrize("start_s", [20, 300])
@pytest.mark.parametrize(("normal", "faulty"), [(durations(1), durations(10)), (failures(0), failures(1))])
def test_infinite_readings_in_consecutive_records_do_not_blind_a_stream(start_s, normal, faulty):
    requests = Requests()
    requests.run(start_s, 2, normal)
    requests.run(8, 2, lambda rng: inf)
    assert requests.run(300, 2, normal) == []
    assert [kind for kind, _ in requests.run(60, 2, faulty)] == ["anomaly"]
