"""Each effect happens once, whether or not messages are signed or the context is read."""

import pytest

from .programs import PAYMENTS, ROUTES
from .scenarios import SCENARIOS

VARIANTS = ("plain", "signed reading", "signed", "reading")

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def no_content_store(tmp_path, monkeypatch):
    """After `ctx.content` is read, a node serves an existing store from a thread, which a simulation refuses."""
    monkeypatch.setenv("AGENTBUS_CONTENT", str(tmp_path / "absent"))


def cases():
    """CI runs each scenario with every second sender, and alternates the senders and the first two variants."""
    for row, (name, scenario) in enumerate(SCENARIOS.items()):
        for position, sender in enumerate(scenario.senders, row):
            for variant in VARIANTS:
                is_in_ci = (position % 2 == 0 or len(scenario.senders) == 1) and variant == VARIANTS[position // 2 % 2]
                marks = [] if is_in_ci else [pytest.mark.extended]
                yield pytest.param(scenario, sender, variant, id=f"{name}-{sender.name}-{variant}", marks=marks)


@pytest.mark.parametrize(("scenario", "sender", "variant"), list(cases()))
def test_each_effect_happens_once(scenario, sender, variant):
    assert scenario.payments(sender, variant) == dict.fromkeys(ROUTES, PAYMENTS)
