"""A host whose heartbeats are late gets resends of its requests, which must not keep it from finishing them."""

import asyncio

import pytest

from agentbus import Agent, Context, rpc
from tests.entities.journal import simulated

from .world import Ask, Part

pytestmark = pytest.mark.slow


class Desk(Agent):
    def __init__(self, served):
        self.served = served

    @rpc(Ask, Part, durable=True, concurrency=32)
    async def serve(self, ask: Ask, ctx: Context) -> Part:
        await ctx.step("serve", self.served.append, ask.text)
        return Part(text=ask.text)


async def by_request(caller, name):
    return (await caller.request(Ask(text=name), Part, to="desk", id=name, timeout_s=400)).text


async def by_stream(caller, name):
    async with caller.stream(Ask(text=name), Part, to="desk", id=name, timeout_s=400) as reply:
        return "".join([part.text async for part in reply])


@pytest.mark.parametrize("send", [by_request, by_stream])
@simulated
async def test_burst_of_requests_with_ids_finishes_on_a_slow_uplink(sim, send):
    served = []
    await sim.node("host", agents=[Desk(served)])
    caller = await sim.node("caller")
    sim.uplink("host", bytes_per_s=4000)
    names = [f"customer {number}" for number in range(40)]
    async with asyncio.timeout(80):
        assert await asyncio.gather(*(send(caller, name) for name in names)) == names
    assert sorted(served) == sorted(names)
