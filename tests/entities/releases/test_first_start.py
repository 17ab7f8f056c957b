"""A new entity that replaces an earlier reader of its events."""

import asyncio
from functools import partial

import pytest

from agentbus import Agent, AgentBusError, on, on_start
from agentbus.errors import ConfigurationError
from agentbus.messaging._durable._reader_records import ReaderRecords
from agentbus.storage import CheckpointedAgent
from agentbus.testing import RealmCluster
from harness.machine_fleet import eventually
from harness.realm_servers import World
from tests.entities.journal import simulated

from .shop import BOUGHT, PAID, Bought, Broken, Paid, handled, message, release, retry_letters, send, stored

pytestmark = pytest.mark.slow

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


class Checkpointed(Single):
    singleton = False


@pytest.mark.parametrize(("choice", "expected"), [("shop", [1, 2]), ("new", [2]), ("oldest", [0, 1, 2])])
@pytest.mark.parametrize("earlier", [Ordinary, Checkpointed, Single])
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
    with pytest.raises(ConfigurationError, match='start_from = "shop"'):
        await sim.node("new", agents=release())
    await sim.node("chosen", agents=release(start_from="shipping"))


class SlowStart(Agent):
    @on_start
    async def wait(self, ctx):
        await asyncio.sleep(3)


def agent_with(base, first, second):
    """Return an agent with two handlers. The second one is slow, so with `mailbox=1` it begins only one event."""

    class Replaced(base):
        @first
        async def handle(self, event, ctx):
            pass

        @second
        async def lag(self, event, ctx):
            await asyncio.sleep(2)

    return Replaced()


@simulated
async def test_each_method_continues_from_its_own_durable_name(sim):
    web = await sim.node("web")
    await sim.node("app", agents={"shop": agent_with(Agent, on(Bought, durable="a"), on(Paid, durable="b", mailbox=1))})
    await send(web, Paid, range(3))
    await send(web, Bought, range(2))
    await sim.sleep(1)
    await sim.stop("app")
    await send(web, Bought, [2])
    with pytest.raises(ConfigurationError, match='start_from = "a"'):
        await sim.node("undecided", agents=release(BOTH))
    await sim.node("new", agents=release(BOTH, start_from="a"))
    await sim.sleep(1)
    assert (await handled(web, "buy"), await handled(web, "pay")) == ([2], [1, 2])


@pytest.mark.parametrize(("name", "choice"), [("shop", "a"), ("till", "a"), ("till", "till")])
@pytest.mark.parametrize("base", [Checkpointed, Single])
@simulated
async def test_all_methods_continue_from_the_one_position_of_a_checkpointed_agent(sim, base, name, choice):
    web = await sim.node("web")
    await sim.node("app", agents={name: agent_with(base, on(Bought, durable="a"), on(Paid, durable="b"))})
    await send(web, Bought, [0])
    await send(web, Paid, range(3))
    await send(web, Bought, [1])
    await sim.sleep(1)
    await sim.stop("app")
    await sim.node("new", agents=release(BOTH, start_from=choice))
    await sim.sleep(1)
    assert (await handled(web, "buy"), await handled(web, "pay")) == ([1], [1, 2])


@simulated
async def test_topics_at_different_positions_need_separate_methods(sim):
    agent = agent_with(Agent, on(Bought, durable="a", topic="eu"), on(Bought, durable="b", topic="us", mailbox=1))
    await send(old := await sim.node("old", agents={"shop": agent}), Bought, range(2), topic="us")
    await send(old, Bought, [2], topic="eu")
    await sim.sleep(1)
    await sim.stop("old")
    with pytest.raises(ConfigurationError, match="is behind the others"):
        await sim.node("merged", agents=release(start_from="a"))
    methods = {topic: on(Bought, key="email", topic=topic) for topic in ("eu", "us")}
    new = await sim.node("new", agents=release(methods, start_from="a"))
    await sim.sleep(1)
    assert (await handled(new, "eu"), await handled(new, "us")) == ([], [1])


@pytest.mark.parametrize("earlier", [Ordinary, Checkpointed, Single])
@simulated
async def test_a_failed_first_start_keeps_no_position(sim, earlier):
    web = await sim.node("web")
    for number in range(2):
        await sim.node(f"old-{number}", agents={"shop": earlier()})
        await sim.sleep(1)
        await sim.stop(f"old-{number}")
        await send(web, Bought, [number])
        with pytest.raises(AgentBusError, match="password"):
            await sim.node(f"bad-{number}", agents=release(start_from="shop") | {"slow": SlowStart(), "bad": Broken()})
    first = asyncio.create_task(sim.node("first", agents=release(start_from="shop") | {"slow": SlowStart()}))
    await sim.sleep(1)
    await sim.node("second", agents=release(start_from="shop"))
    await first
    assert await handled(web, "buy") == [1]


@pytest.mark.parametrize("method", [on(Bought, key="email", topic="us"), on(Bought, key="customer", topic="*")])
@simulated
async def test_an_entity_with_other_topics_or_keys_replaces_nothing(sim, method):
    old = await sim.node("old", agents=release({"first": on(Bought, key="email", topic="eu")}))
    for topic in "us", "eu":
        await send(old, Bought, [0], topic=topic)
    await sim.sleep(1)
    await sim.stop("old")
    new = await sim.node("new", agents={"other": release({"second": method})["shop"]})
    await sim.sleep(1)
    assert 0 in await handled(new, "second")


@pytest.mark.parametrize("same_node", [False, True])
@simulated
async def test_another_agent_may_keep_the_name_of_the_entity_as_its_durable_name(sim, same_node):
    others = {"mailer": Ordinary(), "slow": SlowStart()}
    await send(await sim.node("first", agents={} if same_node else others), Bought, [0])
    new = await sim.node("new", agents=(others if same_node else {}) | release())
    await sim.sleep(1)
    assert await handled(new, "buy") == [0]


@simulated
async def test_a_method_that_replaces_no_handler_is_reported(sim):
    old = await sim.node("old", agents={"shop": agent_with(Agent, on(Bought, durable="a"), on(Paid))})
    for kind in Paid, Bought:
        await send(old, kind, [0])
    await sim.sleep(1)
    await sim.stop("old")
    await sim.node("new", agents=release(BOTH, start_from="a"))
    assert [each["method"] for each in sim.logs if "replaces no handler" in each["event"]] == ["pay"]


async def test_earlier_readers_are_found_with_identities(tmp_path):
    world = World(tmp_path, entities=["shop", "store", "till"])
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
        agent = agent_with(Agent, on(Bought, durable="a"), on(Paid, durable="b"))
        async with world.node("agent", {"till": agent}, names=["till"]) as node:
            read = partial(node.transport.consumer_position, node.streams.log, "a--releases-Bought")
            await eventually(read, lambda position: position.reached and position.filters)
            read = partial(node.bus.shared(ReaderRecords).read, "consumer", "a--releases-Bought")
            await eventually(read, lambda record: record.agent)
        with pytest.raises(ConfigurationError, match='start_from = "a"'):
            async with world.node("entity", {"till": release()["shop"]}, names=["till"]):
                pass
