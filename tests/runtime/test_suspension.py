"""An agent whose restarts fail leaves its work to other agents."""

import asyncio

import pytest

from agentbus import Agent, Message, Supervision, cooperative, errors, on, on_start, rpc
from agentbus.runtime._durable._durable_consumer import DurableConsumer
from agentbus.testing import Simulation
from tests.runtime.test_supervised_outages import Checkpointed, Database, Keyed, Order, Singleton

KEYS = {str(number) for number in range(8)}
BEHAVIORS = {
    "durable": on(Order, durable="orders", max_deliver=1),
    "queue": on(Order, queue="orders"),
    "request": rpc(Order, Order),
    "stream": rpc(Order, Order),
    "turn": rpc(Order, Order, durable=True),
    "job": cooperative(Order, Order),
    "keyed": rpc(Order, Order, key="key"),
}


class Probe(Message, package="tests.suspension"):
    """Makes every copy use its database."""


def writer(kind, database, base=Agent, **policy):
    async def store(order):
        await asyncio.sleep(0.01)
        database.use()
        database.orders.add(order.key)
        return None if kind in ("durable", "queue") else order

    class Writer(Keyed if kind == "keyed" else base):
        supervision = Supervision(**policy)

        if kind in ("stream", "turn"):

            @BEHAVIORS[kind]
            async def handle(self, order, ctx):
                yield await store(order)

        else:

            @BEHAVIORS[kind]
            async def handle(self, order, ctx):
                return await store(order)

        if kind == "job":

            @handle.cost
            def cost(self, order):
                return 1.0

        @on_start
        async def connect(self, ctx):
            if not database.connects_lazily:
                database.use()

        @on(Probe)
        async def probe(self, probe, ctx):
            database.use()

    return Writer()


async def begin_outage(sim, node, database):
    database.error = ConnectionRefusedError
    for _ in range(10):
        await node.publish(Probe())
    await sim.sleep(0.05)


async def send(node, kind, key):
    order = Order(key=key)
    async with asyncio.timeout(20.0):
        if kind in ("durable", "queue"):
            await node.publish(order, durable=kind == "durable")
        elif kind in ("stream", "turn"):
            async with node.stream(order, Order, to="writer") as reply:
                assert [chunk async for chunk in reply] == [order]
        elif kind == "job":
            await node.delegate(order, Order)
        else:
            await node.request(order, Order, to="writer")


async def send_all(sim, node, kind):
    await asyncio.gather(*(send(node, kind, key) for key in sorted(KEYS)))
    await sim.sleep(1.0)


@pytest.mark.slow
@pytest.mark.parametrize("kind", BEHAVIORS)
@pytest.mark.parametrize("connects_lazily", [False, True])
def test_healthy_copy_does_the_work_until_a_restart_succeeds(kind, connects_lazily):
    async def scenario(sim):
        broken, healthy = Database(connects_lazily=connects_lazily), Database()
        node = await sim.node("a", agents=[writer(kind, broken)])
        other = await sim.node("b", agents=[writer(kind, healthy)])
        await begin_outage(sim, node, broken)
        await sim.sleep(14.0)
        await send_all(sim, node, kind)
        assert healthy.orders == KEYS
        broken.error = None
        await other.stop()
        await sim.sleep(11.0)
        await send_all(sim, node, kind)
        assert broken.orders == KEYS

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("policy", [{}, {"max_restarts": 100}], ids=str)
def test_fetched_events_are_returned_with_their_only_attempt(policy):
    async def scenario(sim):
        broken, healthy = Database(), Database()
        node = await sim.node("a", agents=[writer("durable", broken, **policy)])
        await send_all(sim, node, "durable")  # A quick handler lets the worker fetch ahead.
        broken.error = ConnectionRefusedError
        await send_all(sim, node, "durable")
        assert node.statistics().agents["writer"].queued == 0
        await sim.node("b", agents=[writer("durable", healthy)])
        await sim.sleep(3.0)
        assert healthy.orders >= KEYS - {"0"}

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize(
    ("kind", "base"),
    [("request", Agent), ("request", Checkpointed), ("stream", Agent), ("keyed", Keyed)],
)
def test_waiting_and_new_requests_of_a_lone_agent_fail_retryably(kind, base):
    async def scenario(sim):
        database = Database()
        node = await sim.node("a", agents=[writer(kind, database, base)])
        await begin_outage(sim, node, database)
        for key in ("waiting", "new"):
            with pytest.raises((errors.Busy, errors.NoResponders)) as caught:
                await send(node, kind, key)
            assert caught.value.retryable

    Simulation(seed=1).run(scenario)


def test_standby_answers_for_a_singleton():
    async def scenario(sim):
        broken, healthy = Database(), Database()
        node = await sim.node("a", agents=[writer("request", broken, Singleton)])
        await sim.node("b", agents=[writer("request", healthy, Singleton)])
        await begin_outage(sim, node, broken)
        await send_all(sim, node, "request")
        assert healthy.orders == KEYS

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("kind", ["durable", "queue", "request"])
@pytest.mark.parametrize(("policy", "outage_s"), [({}, 0.2), ({"max_restarts": 100}, 2.0)], ids=str)
def test_lone_agent_loses_nothing_within_its_limit(kind, policy, outage_s):
    async def scenario(sim):
        database = Database()
        node = await sim.node("a", agents=[writer(kind, database, **policy)])
        await begin_outage(sim, node, database)
        asyncio.get_running_loop().call_later(outage_s, setattr, database, "error", None)
        await send_all(sim, node, kind)
        await sim.sleep(3.0)
        assert database.orders == KEYS

    Simulation(seed=1).run(scenario)


def test_backlog_is_reported_during_the_outage():
    async def scenario(sim):
        database = Database()
        node = await sim.node("a", agents=[writer("durable", database)])
        await begin_outage(sim, node, database)
        await send_all(sim, node, "durable")
        await sim.sleep(4.0)
        assert node.statistics().agents["writer"].durables["orders"].waiting == len(KEYS)

    Simulation(seed=1).run(scenario)


def test_failed_subscription_is_repeated(monkeypatch):
    async def fail_once(self):
        monkeypatch.undo()
        raise errors.StorageFailed("the stream has no leader")

    async def scenario(sim):
        database = Database()
        node = await sim.node("a", agents=[writer("durable", database)])
        await begin_outage(sim, node, database)
        await send_all(sim, node, "durable")
        monkeypatch.setattr(DurableConsumer, "begin", fail_once)
        database.error = None
        await sim.sleep(3.0)
        assert database.orders == KEYS

    Simulation(seed=1).run(scenario)
