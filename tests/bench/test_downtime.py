"""The scenario of a month without any node, at a small size."""

import pytest

from agentbus.testing import Simulation
from bench.downtime import month


@pytest.mark.parametrize("signed", [False, True])
def test_accepted_work_takes_effect_once_after_a_month_without_any_node(signed):
    assert Simulation(seed=1, signed=signed).run(lambda sim: month(sim, events=3, turns=2)) == {1: 18}
