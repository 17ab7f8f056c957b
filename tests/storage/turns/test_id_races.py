"""A request can win an id while a submitted request with that id is not accepted yet."""

import asyncio

import pytest

from agentbus import Refused
from agentbus.testing import Simulation

from .test_middleware import Order
from .test_submitting import BOAT, counting_shop, host, submit


def race(requested, head_start_s):
    """Return the outcomes of a submitted request and of a live request, and the charges."""

    async def scenario(sim):
        kind = counting_shop(charges := [], seconds=1)
        await host(sim, kind)
        first, second = await sim.node("one"), await sim.node("two")
        await (await submit(first, kind, Order(text="warm-up"), id="0")).result()
        sim.link(delay_s=(0.001, 0.001))

        async def submitted():
            return await (await submit(first, kind)).result()

        async def live():
            await sim.sleep(head_start_s)
            return await second.request(kind.sell, requested, to="shop", id="7", timeout_s=30)

        async with asyncio.timeout(20):
            return *await asyncio.gather(submitted(), live(), return_exceptions=True), charges[1:]

    return Simulation().run(scenario)


HEAD_STARTS_S = [0, 0.001, 0.002, 0.006]


@pytest.mark.parametrize("head_start_s", HEAD_STARTS_S)
def test_equal_requests_get_one_reply(head_start_s):
    submitted, live, charges = race(BOAT, head_start_s)
    assert (submitted.text, live.text, charges) == ("sold", "sold", ["boat"])


@pytest.mark.parametrize("head_start_s", HEAD_STARTS_S)
def test_the_loser_with_other_content_is_refused(head_start_s):
    submitted, live, charges = race(Order(text="car"), head_start_s)
    winner, loser = (submitted, live) if charges == ["boat"] else (live, submitted)
    assert len(charges) == 1
    assert winner.text == "sold"
    assert isinstance(loser, Refused)
