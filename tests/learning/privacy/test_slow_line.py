"""An encrypted sum crosses a slow line once."""

import asyncio

import numpy as np
import pytest

from agentbus.learning import Federation, homomorphic
from agentbus.testing import Simulation

from ..toys import Adds


@pytest.mark.slow
@pytest.mark.parametrize("bytes_per_s", [100_000, pytest.param(30_000, marks=pytest.mark.extended)])
def test_encrypted_sum_is_not_repeated_while_it_is_in_transit(bytes_per_s):
    sums = []

    def slow_download(handler):
        """Delay only the sum. Roll calls pass a large download, and find the learner idle."""

        async def delayed(message, ctx):
            if (size := len(getattr(message, "step", b""))) > 600_000:
                sums.append(size)
                await asyncio.sleep(size / bytes_per_s)
            return await handler(message, ctx)

        return delayed

    async def scenario(sim):
        for name in "ab":
            await sim.node(name, agents=[Adds(1)], middleware=[slow_download])
        node = await sim.node("office")
        federation = Federation(node, [np.zeros(25_000, "f4")], name="toys", enough=2, privacy=homomorphic())
        assert [done.counted async for done in federation.rounds(1)] == [("a", "b")]

    Simulation().run(scenario)
    assert len(sums) == 1
