"""A durable event that finds a full mailbox is returned with a delay, so that it does not bounce in a loop."""

import asyncio

import pytest
from google.protobuf.wrappers_pb2 import Int64Value

from agentbus import Agent, on
from agentbus.testing import Simulation


@pytest.mark.parametrize("mailbox", [1, 2, 4])
def test_event_does_not_bounce_off_a_full_mailbox(mailbox, monkeypatch):
    """After an outage, the broker forgets expired deliveries, and can then send more events than fit."""
    monkeypatch.setattr("agentbus.runtime._durable._durable_worker.DurableWorker.max_in_flight", mailbox + 2)
    monkeypatch.setattr("agentbus.runtime._durable._prefetch.Prefetch.wanted", lambda _: mailbox + 2)
    numbers = list(range(mailbox + 2))
    handled = []

    class Slow(Agent):
        @on(Int64Value, durable="slow", mailbox=mailbox, concurrency=1)
        async def work(self, event, ctx):
            await asyncio.sleep(2.0)
            handled.append(event.value)

    async def scenario(sim):
        sim.link(delay_s=(0.001, 0.001))
        node = await sim.node("a", agents=[Slow()])
        for number in numbers:
            await node.publish(Int64Value(value=number), durable=True)
        await sim.sleep(20.0)
        assert sorted(handled) == numbers
        assert 0 < node.agent_statistics("slow").behaviors["work"].dropped < 10

    Simulation().run(scenario)
