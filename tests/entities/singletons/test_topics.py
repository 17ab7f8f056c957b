"""A rollback of a release that has changed a checkpointed agent's topic skips no event."""

import pytest

from agentbus import Context, on
from agentbus.entities._codec import EntityTypes, RemoveEntityType
from agentbus.testing import Simulation
from tests.entities.releases.shop import alarms
from tests.runtime.singletons.till import Fare, booked, state_of

from .test_upgrades import both_kinds

pytestmark = pytest.mark.slow


def till(base, **topic):
    class Topical(base):
        @on(Fare, durable="till", **topic)
        async def book(self, fare: Fare, ctx: Context) -> None:
            self.numbers.append(fare.number)

    return {"till": Topical()}


async def pay(node, number, topic):
    await node.publish(Fare(number=number), topic=topic, durable=True)


async def roll_back(sim, base, wider, *, is_used):
    """Leave the fare 2 outside the topic of the running release, and the fare 3 behind it."""
    web = await sim.node("web")
    await sim.node("old", agents=till(base, topic="eu"))
    await sim.stop("old")
    await sim.node("new", agents=till(base, **wider))
    if is_used:
        await pay(web, 1, "us")
        await sim.sleep(2)
    await sim.stop("new")
    old = await sim.restart("old")
    await sim.sleep(6)
    await pay(web, 2, "us")
    await pay(web, 3, "eu")
    await sim.sleep(70)
    assert state_of(old) == "standby"
    assert "rm-type" in alarms(sim)[-1]["remedy"]
    return web


@both_kinds
@pytest.mark.parametrize("is_used", [False, True])
def test_rollback_stops_at_an_event_outside_its_topic(base, is_used):
    async def scenario(sim):
        web = await roll_back(sim, base, {}, is_used=is_used)
        await sim.restart("new")
        await sim.sleep(3)
        assert (await booked(web)).numbers == [1] * is_used + [2, 3]

    Simulation().run(scenario)


@both_kinds
@pytest.mark.parametrize("is_used", [False, True])
def test_operator_keeps_the_events_outside_the_topic_as_dead_letters(base, is_used):
    async def scenario(sim):
        web = await roll_back(sim, base, {}, is_used=is_used)
        await web.request(RemoveEntityType(type=Fare.DESCRIPTOR.full_name, keep=True), EntityTypes, to="till")
        await sim.sleep(3)
        assert (await booked(web)).numbers == [1] * is_used + [3]
        await sim.restart("new")
        (letter,) = await web.dead_letters.ls()
        await web.dead_letters.retry(letter.number)
        await sim.sleep(3)
        assert (await booked(web)).numbers == [1] * is_used + [3, 2]

    Simulation().run(scenario)
