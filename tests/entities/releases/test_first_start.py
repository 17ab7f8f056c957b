"""A new entity that replaces an earlier reader of its events."""

from functools import partial

import pytest

from agentbus import Agent, on
from agentbus.errors import ConfigurationError
from agentbus.messaging._durable._reader_records import ReaderRecords
from agentbus.storage import CheckpointedAgent
from agentbus.testing import RealmCluster
from bench._harness.machine_fleet import eventually
from bench._harness.realm_servers import World
from tests.entities.journal import simulated

from .shop import BOUGHT, PAID, Bought, Paid, handled, message, release, retry_letters, send, stored

BOTH = {"buy": BOUGHT, "pay": PAID}


class Ordinary(Agent):
    def __init__(self, failing=None):
        self.failing = failing or {}

    @on(Bought, durable="shop")
    @on(Paid, durable="shop", max_deliver=1)
    async def handle(self, event, ctx):
        if event.number in self.failing:
            raise self.failing[event.number]


class Single(CheckpointedAgent):
    singleton = True

    def snapshot(self):
        return b"state"

    def restore(self, state):
        pass

    @on(Bought, durable="shop")
    @on(Paid, durable="shop")
    async def handle(self, event, ctx):
        pass


@pytest.mark.parametrize(("choice", "expected"), [("shop", [1, 2]), ("new", [2]), ("oldest", [0, 1, 2])])
@pytest.mark.parametrize("earlier", [Ordinary, Single])
@simulated
async def test_an_entity_that_replaces_an_agent_must_choose_its_start(sim, earlier, choice, expected):
    async def publish(number):
        for kind in Bought, Paid:
            await send(web, kind, [number])
        await sim.sleep(6)

    web = await sim.node("web")
    await sim.node("old", agents={"shop": earlier()})
    await publish(0)
    with pytest.raises(ConfigurationError, match="Stop all copies of that agent"):
        await sim.node("early", agents=release(BOTH, start_from="shop"))
    await sim.stop("old")
    await publish(1)
    with pytest.raises(ConfigurationError, match='start_from = "shop"'):
        await sim.node("undecided", agents=release(BOTH))
    with pytest.raises(ConfigurationError, match="no durable name"):
        await sim.node("misspelt", agents=release(BOTH, start_from="newest"))
    await sim.node("new", agents=release(BOTH, start_from=choice))
    await sim.stop("new")
    await publish(2)
    await sim.restart("new")
    await sim.sleep(2)
    assert await handled(web, "buy") == await handled(web, "pay") == expected


@simulated
async def test_a_position_with_gaps_is_not_continued(sim):
    await send(await sim.node("old", agents={"shop": Ordinary({0: ConnectionError})}), Bought, range(3))
    await sim.sleep(2)
    await sim.stop("old")
    with pytest.raises(ConfigurationError, match="has handled later ones"):
        await sim.node("new", agents=release(start_from="shop"))


@simulated
async def test_only_the_unhandled_dead_letters_of_the_agent_reach_the_entity(sim):
    agent = Ordinary({0: ValueError, 1: ValueError})
    await send(old := await sim.node("old", agents={"shop": agent}), Paid, range(2))
    await sim.sleep(2)
    del agent.failing[0]
    await retry_letters(old)
    await sim.sleep(2)
    await sim.stop("old")
    await retry_letters(new := await sim.node("new", agents=release(BOTH, start_from="shop")))
    await sim.sleep(2)
    assert await handled(new, "pay") == [1]


@simulated
async def test_a_renamed_entity_is_refused_but_other_new_entities_are_not(sim):
    await send(await sim.node("old", agents=release()), Bought, [0])
    await sim.sleep(1)
    await sim.node("beside", agents={"beside": release()["shop"]})
    await sim.stop("old")
    with pytest.raises(ConfigurationError, match="the stopped entity 'shop'"):
        await sim.node("renamed", agents={"store": release()["shop"]})
    await sim.node("unrelated", agents={"unrelated": release(state=message(count=int))["shop"]})
    node = await sim.node("together", agents={"first": release()["shop"]} | release())
    await sim.sleep(1)
    assert await handled(node, "buy") == [0] * 4


@simulated
async def test_a_singleton_with_another_durable_name_is_found(sim):
    class Shipping(Single):
        @on(Bought, durable="shipping")
        async def handle(self, event, ctx):
            pass

    await send(await sim.node("old", agents={"shop": Shipping()}), Bought, [0])
    await sim.sleep(1)
    await sim.stop("old")
    with pytest.raises(ConfigurationError, match='start_from = "shipping"'):
        await sim.node("new", agents=release())


@pytest.mark.slow
async def test_a_renamed_entity_is_refused_with_identities(tmp_path):
    world = World(tmp_path, entities=["shop", "store"])
    async with RealmCluster(world.realm), world.enroller():
        async with world.node("old", release(), names=["shop"]) as old:
            await send(old, Bought, [0])
            await stored(old, "k0")
            end = (await old.transport.stream_state(old.streams.log)).last
            read = partial(old.bus.shared(ReaderRecords).read, "entity", "shop")
            await eventually(read, lambda record: max(record.settled.values(), default=0) >= end)
        with pytest.raises(ConfigurationError, match="the stopped entity 'shop'"):
            async with world.node("new", {"store": release()["shop"]}, names=["store"]):
                pass
