"""The threshold for a user's records finds an incident, and leaves healthy records alone."""

import numpy as np
import pytest

from agentbus.demos.shuttle._half_space_trees import WINDOW
from agentbus.demos.shuttle._run_result import top_alarms
from agentbus.demos.shuttle._threshold_calibration import choose_threshold, sample_scores

NOISE = np.random.default_rng(5).normal(size=(1500, 12))
CYCLE = 10 * np.sin(np.arange(1500) / 40)[:, None] + NOISE[:, :2]


@pytest.mark.parametrize("healthy", [CYCLE, NOISE, np.ones((1500, 1))], ids=["cycle", "many channels", "constant"])
def test_the_threshold_separates_an_incident_from_healthy_records(healthy):
    assert (sample_scores(healthy) >= choose_threshold(healthy)).mean() < 0.005
    records = healthy.copy()
    records[-20:] += 60
    alarms = sample_scores(records) >= choose_threshold(records)
    assert alarms[-20:].all()
    assert alarms[:-20].mean() < 0.005


def test_top_alarms_name_the_records_of_single_spikes():
    records = CYCLE.copy()
    records[[1299, 1399]] += 60
    scores = np.concatenate([np.zeros(WINDOW), sample_scores(records)])
    assert set(top_alarms(scores, choose_threshold(records))[:2]) == {1300, 1400}
    assert top_alarms(np.array([0.5, 0.1, 0.9]), 0.5) == [3, 1]


@pytest.mark.parametrize("count", [1, WINDOW, WINDOW + 1])
def test_the_threshold_of_a_short_file_is_above_the_score_of_the_first_window(count):
    assert 0 < choose_threshold(NOISE[:count]) <= 1
