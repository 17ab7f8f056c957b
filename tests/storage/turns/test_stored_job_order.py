"""Stored jobs that wait in the log go by their priorities and tenants."""

import asyncio

import pytest

from agentbus import Agent, Message, cooperative, stored_job
from tests.entities.journal import simulated


class Parcel(Message, package="stored_job_order"):
    name: str
    urgency: int
    customer: str


@pytest.mark.parametrize("late", [Parcel(name="late", urgency=1), Parcel(name="late", customer="small")])
@simulated
async def test_stored_job_overtakes_a_backlog(sim, late):
    started = []

    class Office(Agent):
        deliver = stored_job(Parcel, Parcel, priority="urgency", tenant="customer", concurrency=2)

    class Van(Agent):
        @cooperative(Parcel, Parcel)
        async def drive(self, parcel, ctx):
            started.append(parcel.name)
            await asyncio.sleep(1)
            return parcel

        @drive.cost
        def cost(self, parcel):
            return 1

    node = await sim.node("a", agents=[Office(), Van()])
    for number in range(20):
        await node.submit(Office.deliver, Parcel(name=str(number)), to="office")
    await (await node.submit(Office.deliver, late, to="office")).result()
    assert started.index("late") <= 3
