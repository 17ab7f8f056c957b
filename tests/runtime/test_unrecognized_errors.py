"""Stored work spreads its attempts over a few minutes after an error that may be an outage, but not after a mistake."""

from itertools import pairwise

import pytest

from agentbus import Backoff
from agentbus.errors import Refused
from agentbus.testing import Simulation
from tests.runtime.test_http_outages import Charge, agents_for

KINDS = pytest.mark.parametrize("kind", ["ordinary", "singleton", "entity", "reminder", "request"])


class VendorError(Exception):
    pass


class Vendor:
    """Raises an error until `outage_s` seconds after its first call."""

    def __init__(self, error, outage_s=float("inf")):
        self.error = error
        self.outage_s = outage_s
        self.times = []

    def call(self, ctx):
        self.times.append(ctx.now())
        if ctx.now() - self.times[0] < self.outage_s:
            raise self.error("no")


def letters_and_pauses(kind, vendor, wait_s, **options):
    async def scenario(sim):
        node = await sim.node("shop", agents=agents_for(kind, vendor, **options))
        await node.publish(Charge(card="ann"), durable=True)
        await sim.sleep(wait_s)
        return len(await node.dead_letters.ls())

    letters = Simulation(seed=1).run(scenario)
    return letters, [round(later - earlier, 1) for earlier, later in pairwise(vendor.times)]


@KINDS
def test_unrecognized_error_gets_five_attempts_in_three_minutes(kind):
    assert letters_and_pauses(kind, Vendor(VendorError), 180) == (1, [0.2, 10, 30, 130])


def test_backoff_that_equals_the_default_counts_too():
    assert letters_and_pauses("entity", Vendor(VendorError), 5, backoff=Backoff(max_s=600)) == (1, [0.2, 0.4, 0.8, 1.6])


def test_unrecognized_outage_of_half_a_minute_makes_no_dead_letter():
    assert letters_and_pauses("entity", Vendor(RuntimeError, outage_s=30), 45) == (0, [0.2, 10, 30])


@KINDS
@pytest.mark.parametrize("error", [KeyError, Refused])
def test_mistake_gets_five_attempts_in_three_seconds(kind, error):
    assert letters_and_pauses(kind, Vendor(error), 5) == (1, [0.2, 0.4, 0.8, 1.6])


@KINDS
@pytest.mark.parametrize(
    ("options", "pauses"),
    [({"backoff": Backoff(first_s=1, factor=1)}, [1, 1, 1, 1]), ({"max_deliver": 3}, [0.2, 0.4])],
    ids=["backoff", "max_deliver"],
)
def test_setting_of_the_behavior_decides_the_delays(kind, options, pauses):
    assert letters_and_pauses(kind, Vendor(VendorError), 6, **options) == (1, pauses)
