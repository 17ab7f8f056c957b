"""A copy whose clock lies outside its identity's validity cannot sign the events of its commits."""

import asyncio

import pytest

from agentbus import Agent, Message, on
from agentbus.entities import Entity
from tests.entities.journal import simulated
from tests.runtime.test_clock_check import City

pytestmark = pytest.mark.slow

KEYS = "abcdefghijklmnop"


class Visit(Message, package="unsigned_commits"):
    key: str


class Visits(Message, package="unsigned_commits"):
    key: str
    count: int


class Journal(Entity):
    state = Visits

    @on(Visit, key="key")
    async def visit(self, visit, ctx):
        await asyncio.sleep(1)
        ctx.state.count += 1
        await ctx.publish(Visits(key=ctx.key, count=ctx.state.count), durable=True)


class Desk(Agent):
    def __init__(self):
        self.received = []

    @on(Visits, durable="desk")
    async def receive(self, visits, ctx):
        self.received.append((visits.key, visits.count))


@pytest.mark.sampled(2)
@pytest.mark.parametrize("ahead_s", [86400, -86400])
@pytest.mark.parametrize("recovery", ["running copy", "new copy", "corrected clock"])
@simulated
async def test_events_that_a_copy_cannot_sign_are_published_once(sim, ahead_s, recovery):
    async def visit_all():
        for key in KEYS:
            await client.publish(Visit(key=key), durable=True)

    city = City(sim)
    desk = Desk()
    await city.node("a", Journal())
    if recovery == "running copy":
        await city.node("b", Journal())
    client = await city.node("client", desk)
    await sim.sleep(5)
    await visit_all()
    await sim.sleep(0.5)
    city.ahead_s["a"] = ahead_s
    await visit_all()
    await sim.sleep(20)

    if recovery == "new copy":
        await city.node("b", Journal())
    elif recovery == "corrected clock":
        city.ahead_s["a"] = 0
    await visit_all()
    await sim.sleep(40)

    assert sorted(desk.received) == [(key, count) for key in KEYS for count in (1, 2, 3)]
