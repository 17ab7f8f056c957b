"""Keys that fail together because of an overloaded service do not retry together."""

import pytest

from agentbus import on
from agentbus.errors import Busy, DeadlineExceeded
from tests.entities.journal import Journal, Note, note, simulated


@pytest.mark.slow
@pytest.mark.parametrize(
    ("error", "max_deliver", "spread"),
    [
        (Busy, None, True),
        (DeadlineExceeded, None, True),
        (OSError, None, True),
        (ValueError, None, False),
        (Busy, 5, False),
    ],
)
@simulated
async def test_only_retries_that_use_up_no_attempt_are_spread(sim, error, max_deliver, spread):
    finished_s = []

    class Overloading(Journal):
        @on(Note, key="key", max_deliver=max_deliver)
        async def note(self, note, ctx):
            if ctx.delivery.attempt < 5:
                raise error("the service is overloaded")
            finished_s.append(ctx.now())

    node = await sim.node("a", agents={"journal": Overloading()})
    for key in range(20):
        await note(node, str(key), "x")
    await sim.until(lambda: len(finished_s) == 20, timeout_s=60)
    assert (max(finished_s) - min(finished_s) > 1) == spread
