"""A live `publish` fails if the event's only subscribers are durable."""

import asyncio
import json

import nats
import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Message, Node, NoResponders, on, rpc
from agentbus.entities import Entity, reminder
from agentbus.messaging._ports import _live_event_check
from agentbus.messaging._ports._live_event_check import VALID_S
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation
from harness.nats_server import NatsServer
from harness.realm_servers import World

REMEDY = r"subscriber archive\.keep receives only durable events\. Publish the event with durable=True"


class Alarm(Message, package="live_check"):
    room: str


class Other(Message, package="live_check"):
    room: str


class Archive(Agent):
    @on(Alarm, topic="house.*", durable="history")
    async def keep(self, alarm, ctx): ...


class Rooms(Entity):
    state = StringValue

    @on(Alarm, topic="house.*", key="room")
    async def keep(self, alarm, ctx): ...


class Counter(CheckpointedAgent):
    @on(Alarm, topic="house.*", durable="counter")
    async def keep(self, alarm, ctx): ...

    def snapshot(self):
        return b""

    def restore(self, state): ...


class Siren(Agent):
    def __init__(self):
        self.alarms = asyncio.Queue()

    @on(Alarm)
    async def wail(self, alarm, ctx):
        self.alarms.put_nowait(alarm)


class Sensor(Agent):
    @rpc(Other, Other)
    async def trigger(self, request, ctx):
        await ctx.publish(Alarm(), topic="house.hall")
        return request


def screen(topic, **options):
    class Screen(Agent):
        @on(Alarm, topic=topic, **options)
        async def show(self, alarm, ctx): ...

    return Screen()


def simulated(scenario):
    Simulation(seed=1).run(scenario)


async def assert_refused(node, **options):
    with pytest.raises(NoResponders, match=REMEDY):
        await node.publish(Alarm(), topic="house.hall", **options)


@pytest.mark.parametrize("kind", [Archive, Rooms, Counter])
@pytest.mark.parametrize("place", ["same node", "other node", "stopped"])
def test_live_event_fails_if_its_only_subscriber_is_durable(kind, place):
    async def scenario(sim):
        host = await sim.node("host", agents={"archive": kind()})
        node = host if place == "same node" else await sim.node("publisher")
        if place == "stopped":
            await host.stop()
            await sim.sleep(60.0)
        for options in ({}, {}, {"spread": True}, {"timeout_s": 1.0}):
            await assert_refused(node, **options)
        await node.publish(Alarm(), topic="house.hall", durable=True)
        await node.publish(Alarm(), topic="garden")
        await node.publish(Other(), topic="house.hall")

    simulated(scenario)


def test_each_live_event_of_a_burst_fails():
    async def scenario(sim):
        await sim.node("host", agents=[Archive()])
        node = await sim.node("publisher")
        burst = (node.publish(Alarm(), topic="house.hall") for _ in range(5))
        assert [type(each) for each in await asyncio.gather(*burst, return_exceptions=True)] == [NoResponders] * 5

    simulated(scenario)


def test_live_event_of_a_handler_fails_its_request():
    async def scenario(sim):
        await sim.node("host", agents=[Archive()])
        node = await sim.node("publisher", agents=[Sensor()])
        with pytest.raises(NoResponders, match=REMEDY):
            await node.request(Other(), Other, to="sensor")

    simulated(scenario)


def test_live_subscriber_ends_the_errors_at_once_and_receives_only_events():
    async def scenario(sim):
        await sim.node("host", agents=[Archive()])
        node, siren = await sim.node("publisher"), Siren()
        await assert_refused(node)
        await sim.node("tower", agents=[siren])
        for _ in range(3):
            await node.publish(Alarm(), topic="house.hall")
            await sim.sleep(VALID_S)
        assert siren.alarms.qsize() == 3
        assert [entry for entry in sim.logs if entry["level"] != "info"] == []

    simulated(scenario)


@pytest.mark.parametrize("agents", [[], [Archive, Siren]])
def test_only_the_first_live_event_waits_for_the_broker(agents):
    async def scenario(sim):
        await sim.node("host", agents=[kind() for kind in agents])
        node, time = await sim.node("publisher"), asyncio.get_running_loop().time
        sim.link(delay_s=(0.01, 0.01))
        await node.publish(Alarm(), topic="house.hall")
        began_s = time()
        for number in range(100):
            await node.publish(Alarm(), topic=f"house.{number}")
        assert time() == began_s

    simulated(scenario)


@pytest.mark.parametrize("is_local", [False, True])
def test_running_publisher_notices_a_new_durable_subscriber(is_local):
    async def scenario(sim):
        node = await sim.node("publisher")
        await node.publish(Alarm(), topic="house.hall")
        await (node if is_local else await sim.node("host")).add(Archive())
        if not is_local:
            await sim.sleep(VALID_S + 0.1)
        await assert_refused(node)

    simulated(scenario)


def test_steady_publisher_notices_a_new_durable_subscriber_without_waiting():
    async def scenario(sim):
        node, time = await sim.node("publisher"), asyncio.get_running_loop().time
        await node.publish(Alarm(), topic="house.hall")
        await sim.node("host", agents=[Archive()])
        sim.link(delay_s=(0.01, 0.01))
        began_s = time()
        for _ in range(4 * int(VALID_S)):
            await node.publish(Alarm(), topic="garden")
            await asyncio.sleep(0.5)
        assert time() - began_s == pytest.approx(2 * VALID_S)
        await assert_refused(node)

    simulated(scenario)


@pytest.mark.parametrize("place", ["same node", "other node"])
@pytest.mark.parametrize(
    ("pattern", "received", "lost"),
    [
        ("eu.fr", "eu.fr", "eu.it"),
        ("eu.*", "eu.fr", "us.ny"),
        ("eu.*", "eu.fr", "eu.fr.paris"),
        ("*.fr", "eu.fr", "eu.it"),
        ("*", "eu", ""),
        ("", "", "eu"),
    ],
)
def test_live_subscriber_excuses_only_its_own_topics(place, pattern, received, lost):
    class Everything(Agent):
        @on(Alarm, durable="history")
        async def keep(self, alarm, ctx): ...

    async def scenario(sim):
        host = await sim.node("host", agents={"archive": Everything(), "screen": screen(pattern)})
        node = host if place == "same node" else await sim.node("publisher")
        for _ in range(2):
            await node.publish(Alarm(), topic=received)
            with pytest.raises(NoResponders, match=REMEDY):
                await node.publish(Alarm(), topic=lost)

    simulated(scenario)


@pytest.mark.parametrize("place", ["same node", "other node"])
@pytest.mark.parametrize("options", [{"topic": ">"}, {"topic": "house.*"}, {"topic": "house.hall", "queue": "screens"}])
def test_live_event_fails_after_the_last_live_subscriber_has_stopped(place, options):
    async def scenario(sim):
        agents = {"archive": Archive(), "first": screen(**options), "second": screen(**options)}
        host = await sim.node("host", agents=agents)
        node = host if place == "same node" else await sim.node("publisher")
        for name in ("first", "second"):
            await node.publish(Alarm(), topic="house.hall")
            await host.remove(name)
            await sim.sleep(0.1 if node is host else VALID_S)
        await assert_refused(node)

    simulated(scenario)


def test_node_with_many_topic_patterns_finds_each_of_its_live_subscribers():
    async def scenario(sim):
        screens = {f"screen{number}": screen(f"*.{number}") for number in range(20)}
        node = await sim.node("host", agents={"archive": Archive(), **screens})
        for number in range(20):
            await node.publish(Alarm(), topic=f"house.{number}")
        await assert_refused(node)

    simulated(scenario)


def test_type_that_a_release_uses_only_for_reminders_has_no_durable_subscriber():
    class Reminded(Entity):
        state = StringValue

        @on(Other, key="room")
        async def plan(self, other, ctx): ...

        @reminder(Alarm)
        async def keep(self, alarm, ctx): ...

    async def scenario(sim):
        await (await sim.node("old", agents={"archive": Rooms()})).stop()
        node = await sim.node("new", agents={"archive": Reminded()})
        assert await node.publish(Alarm(), topic="house.hall") is None

    simulated(scenario)


def test_live_event_waits_only_once_for_a_broker_that_does_not_answer():
    async def scenario(sim):
        node, time = await sim.node("publisher"), asyncio.get_running_loop().time
        sim.link(delay_s=(2.0, 2.0))
        began_s = time()
        for _ in range(3):
            await node.publish(Alarm())
        assert time() - began_s == pytest.approx(_live_event_check.WAIT_S)

    simulated(scenario)


@pytest.fixture
def patient(monkeypatch):
    monkeypatch.setattr(_live_event_check, "WAIT_S", 30.0)
    monkeypatch.setattr("agentbus.messaging._ports._subscriber_records.START_S", 30.0)


@pytest.mark.slow
@pytest.mark.usefixtures("patient")
async def test_large_live_event_fails_until_the_durable_name_is_deleted(tmp_path):
    server = NatsServer(tmp_path).start()
    try:
        async with Node(server.url, agents=[Archive()]):
            pass
        async with Node(server.url) as node:
            await assert_refused(node)
            with pytest.raises(NoResponders, match=REMEDY):
                await node.publish(Alarm(room="x" * node.transport.max_payload), topic="house.hall")
            async with await nats.connect(server.url) as client:
                await client.jsm(timeout=30).delete_consumer(node.streams.log, "history--live_check-Alarm")
            await node.publish(Alarm(), topic="house.hall")
    finally:
        server.stop()


@pytest.mark.slow
@pytest.mark.usefixtures("patient")
async def test_live_event_is_checked_with_identities(tmp_path):
    world, siren = World(tmp_path), Siren()
    world.start()
    try:
        async with world.enroller(), world.node("publisher", {}, names=()) as node:
            async with world.node("host", {"archive": Archive()}, names=("archive",)):
                pass
            await assert_refused(node)
            async with world.node("tower", {"siren": siren}, names=("siren",)) as tower:
                for room in ("first", "second"):
                    await node.publish(Alarm(room=room), topic="house.hall")
                    assert (await siren.alarms.get()).room == room
                assert tower.statistics().malformed == 0
    finally:
        world.stop()


@pytest.mark.slow
@pytest.mark.usefixtures("patient")
async def test_live_event_is_checked_if_its_publisher_may_use_only_some_topics(tmp_path):
    permissions = {"publish": {"deny": ["default.ev.live_check-Alarm.~.~", "default.ev.live_check-Alarm.house.~"]}}
    users = json.dumps({"users": [{"user": "sensor", "password": "x", "permissions": permissions}]})
    server = NatsServer(tmp_path, extra=f"authorization: {users}").start()
    url = f"nats://sensor:x@{server.where}"
    try:
        async with Node(url, agents={"archive": Archive(), "screen": screen("house.attic")}), Node(url) as node:
            await node.publish(Alarm(), topic="house.attic")
            await assert_refused(node)
    finally:
        server.stop()
