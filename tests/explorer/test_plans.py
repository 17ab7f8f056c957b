"""Runs 200 fixed plans in CI, and 5,000 new plans before a release."""

import secrets
import sys
from pathlib import Path

import pytest

from agentbus.testing import explore

from . import application, exemptions
from .promises import Promise
from .scenarios import FEATURES, batches, scenario

GUIDES = Path(__file__).parents[2] / "docs" / "guides"


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(("feature", "faults", "first_seed"), batches(200, 10))
def test_fixed_plans_keep_the_promises(feature, faults, first_seed):
    explore(scenario(feature, faults), runs=10, seed=first_seed)


@pytest.mark.slow
@pytest.mark.extended
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("feature", "faults", "offset"), batches(5000, 50))
def test_new_plans_keep_the_promises(feature, faults, offset):
    explore(scenario(feature, faults), runs=50, seed=5000 * secrets.randbits(20) + offset)


def test_promises_and_exemptions_quote_the_manual():
    modules = [application, exemptions, *(sys.modules[each.__module__] for each in FEATURES.values())]
    values = [value for module in modules for value in vars(module).values()]
    quotes = [(each.page, each.quote) for each in values if isinstance(each, Promise)]
    quotes += [(each.page, each.reason) for each in values if isinstance(each, exemptions.Exemption) and each.page]
    pages = {page: " ".join((GUIDES / page).read_text("utf-8").split()) for page, _ in quotes}
    assert [(page, quote) for page, quote in quotes if quote not in pages[page]] == []
