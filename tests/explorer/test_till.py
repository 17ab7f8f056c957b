"""A till with requests, events, a timer and failing handlers is exact under all faults."""

import pytest

from agentbus.testing import explore

from .scenarios import FAULTS
from .singletons import Singletons

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("padding", [0, 5000], ids=["small", "large"])]


def till(padding):
    async def scenario(sim):
        await Singletons(sim, FAULTS["all"], padding).run()

    return scenario


@pytest.mark.sampled(1)
def test_till_is_exact_in_a_few_runs(padding):
    explore(till(padding), runs=5, seed=1000)


@pytest.mark.extended
@pytest.mark.timeout(900)
@pytest.mark.parametrize("first_seed", range(0, 1000, 50))
def test_till_is_exact_in_a_thousand_runs(padding, first_seed):
    explore(till(padding), runs=50, seed=first_seed)
