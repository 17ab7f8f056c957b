"""Repeating a finished turn creates no consumer, because a burst of new consumers stalls a cluster's storage."""

import asyncio

import pytest
from google.protobuf.wrappers_pb2 import Int64Value

from agentbus import Agent, rpc
from agentbus.testing import Simulation
from agentbus.transports.memory import MemoryTransport


class Counting(Agent):
    def __init__(self):
        self.runs = 0

    @rpc(Int64Value, Int64Value, durable=True)
    async def count(self, request, ctx):
        self.runs += 1
        for number in range(request.value):
            yield Int64Value(value=await ctx.step("count", asyncio.sleep, 0.1, number))


@pytest.mark.parametrize("chunks", [0, 1, 3, 40])
def test_repeated_request_reads_the_stored_reply_without_a_consumer(chunks, monkeypatch):
    agent = Counting()
    follow = MemoryTransport.follow
    followed = []

    async def record_follow(self, stream, filters, *args, **options):
        followed.extend(filters)
        return await follow(self, stream, filters, *args, **options)

    async def ask(node):
        async with node.stream(Int64Value(value=chunks), Int64Value, to="counting", id="7") as reply:
            return [part.value async for part in reply]

    async def scenario(sim):
        node = await sim.node("host", agents=[agent])
        await ask(node)
        await sim.sleep(1.0)
        assert followed
        followed.clear()
        assert await ask(node) == list(range(chunks))
        assert (followed, agent.runs) == ([], 1)

    monkeypatch.setattr(MemoryTransport, "follow", record_follow)
    Simulation().run(scenario)
