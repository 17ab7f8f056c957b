"""A repeated durable handler publishes with the same ids and sees the same time, and no other event has those ids."""

import asyncio
import re
import time
from collections.abc import AsyncIterator

import pytest

from agentbus import Agent, Backoff, Context, Message, Node, on, rpc
from agentbus.errors import ConfigurationError, StorageFailed
from agentbus.messaging._encoding._idempotency import Attempt, chosen_id, event_origin
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation
from agentbus.transports.nats._snapshots import call
from harness.nats_server import NatsServer
from harness.waiting import until
from tests.security.guards import guard


class Order(Message, package="test.ids"):
    number: int


class Receipt(Message, package="test.ids"):
    text: bytes
    items: dict[str, int]


async def one_receipt(ctx):
    await ctx.publish(Receipt(), durable=True)


class Shop(Agent):
    def __init__(self, act=one_receipt, failures=0):
        self.act, self.failures, self.times = act, failures, []

    @on(Order, durable="shop", max_deliver=2, backoff=Backoff(first_s=0.01))
    async def sell(self, order: Order, ctx: Context) -> None:
        await self.act(ctx)
        self.times.append(ctx.delivery.stored_s)
        if len(self.times) <= self.failures:
            raise ValueError("a bug")


class OneShop(Shop, CheckpointedAgent):
    singleton = True

    def snapshot(self):
        return b""

    def restore(self, state):
        pass


class Books(Agent):
    def __init__(self):
        self.ids = []

    @on(Receipt, durable="books")
    async def book(self, receipt: Receipt, ctx: Context) -> None:
        self.ids.append(ctx.message_id)


async def receipts(node):
    subjects = await node.transport.subjects(node.streams.log, f"{node.subjects.realm}.log.>")
    return sum(count for subject, count in subjects.items() if "Receipt" in subject)


def member(url, name, *agents):
    return Node(url, realm="city", name=name, guard=guard(name, *agents))


def test_digests_are_those_that_other_releases_compute():
    run = Attempt(event_origin(" shop--Order", "web:1:2", "default.log.Order", b"in"))
    ids = [
        chosen_id("order-7", "default.log.Order"),
        *(run.event_id("", "default.log.Receipt", b"out") for _ in range(2)),
    ]
    assert [each.hex() for each in ids] == [
        "e8572f3bbaf81fe6aa555278c36fc1aa",
        "fb330087bbd0244d761c1a64a0c2face",
        "e79c1ca0bd49237898b5a1460457d62f",
    ]


@pytest.mark.parametrize("signatures", ["none", "batch"])
async def test_retry_stores_each_event_once_and_equal_events_of_one_run_stay_separate(url, signatures):
    async def publish_many(ctx):
        names = [str(number) for number in range(50)][:: 1 if ctx.delivery.attempt == 1 else -1]
        await asyncio.gather(*(one_receipt(ctx) for _ in range(8)))
        await ctx.publish(Receipt(), topic="copy", durable=True)
        await ctx.publish(Receipt(items=dict.fromkeys(names, 1)), durable=True)
        await ctx.publish(Receipt(text=bytes(1_200_000)), durable=True)
        await ctx.publish(Receipt(text=b"last"), durable=True)

    node = Node(url) if signatures == "none" else member(url, "a", "shop", "books")
    async with node:
        await node.add(shop := Shop(publish_many, failures=1))
        await node.add(books := Books())
        await node.publish(Order(), durable=True)
        await until(lambda: len(shop.times) == 2 and len(books.ids) >= 12)
        assert await receipts(node) == len(set(books.ids)) == 12
        for each in books.ids:
            assert re.fullmatch(r"shop:\d+:\d+", each)
            assert {sent.id for sent in node.bus.causes.about(each) if sent} == {each}


@pytest.mark.parametrize("outage_s", [1, 200])
def test_successor_publishes_once_and_sees_the_same_time(outage_s):
    times = []

    async def note(ctx):
        times.append(ctx.delivery.stored_s)
        await one_receipt(ctx)
        await asyncio.sleep(2)

    async def scenario(sim):
        web = await sim.node("web", agents=[books := Books()])
        await sim.node("a", agents=[OneShop(note)])
        published_s = 946_684_800 + sim.now()
        await web.publish(Order(), durable=True)
        await sim.sleep(1)
        sim.crash("a")
        await sim.sleep(outage_s)
        await sim.node("b", agents=[OneShop(note)])
        await sim.sleep(20)
        assert (len(books.ids), times) == (1, [published_s] * 2)

    Simulation().run(scenario)


async def test_two_durable_names_two_singletons_and_two_inputs_publish_their_own_events(url):
    class Twice(Shop):
        @on(Order, durable="other")
        async def again(self, order: Order, ctx: Context) -> None:
            await self.sell(order, ctx)

    agents = {"east": OneShop(), "west": OneShop(), "twice": Twice()}
    async with Node(url, agents=agents) as node:
        await node.add(books := Books())
        for _ in range(2):
            await node.publish(Order(), durable=True)
        await until(lambda: sum(len(agent.times) for agent in agents.values()) == 8 and len(books.ids) >= 8)
        assert await receipts(node) == 8


@pytest.mark.parametrize("kind", [Shop, OneShop])
@pytest.mark.parametrize("plain", [False, True])
async def test_retried_dead_letters_keep_their_times_and_their_own_ids(url, kind, plain):
    async def second_receipt_when_fixed(ctx):
        for _ in range(1 + (len(shop.times) >= 4)):
            await one_receipt(ctx)

    async with Node(url, agents={"shop": (shop := kind(second_receipt_when_fixed, failures=4))}) as node:
        await node.add(books := Books())
        before_s = time.time()
        for name in "ab":
            subject = node.subjects.durable("test.ids.Order")
            await (
                node.transport.store(subject, b"", message_id=name) if plain else node.publish(Order(), durable=True)
            )
        after_s = time.time()
        await until(lambda: node.agent_statistics("shop").behaviors["sell"].dead_lettered == 2)
        for letter in await node.dead_letters.ls():
            await node.dead_letters.retry(letter.number)
        await until(lambda: len(shop.times) == 6 and len(books.ids) >= 4)
        assert (await receipts(node), len(set(shop.times))) == (4, 2)
        assert before_s <= min(shop.times) < max(shop.times) <= after_s
        assert (await node.transport.after(node.streams.log, subject, 0)).time_s == shop.times[0]


async def test_plain_event_at_the_same_place_of_a_recreated_stream_causes_a_new_id(tmp_path):
    server, ids = NatsServer(tmp_path).start(), []
    try:
        for _ in range(2):
            async with Node(server.url, agents=[Shop(), books := Books()]) as node:
                node.transport.send(node.subjects.durable("test.ids.Order"), b"")
                await until(lambda books=books: books.ids)
                ids += books.ids
            async with Node(server.url) as node:
                await call(node.transport, f"STREAM.DELETE.{node.streams.log}", {})
    finally:
        server.stop()
    assert len(set(ids)) == 2


def test_publish_that_the_handler_repeats_after_a_timeout_is_one_event():
    async def scenario(sim):
        async def insist(ctx):
            await ctx.publish(Receipt(text=b"first"), durable=True)
            sim.link("a", delay_s=(0.2, 0.2))
            hurried = [ctx.publish(Receipt(), durable=True, timeout_s=0.1) for _ in range(2)]
            for error in await asyncio.gather(*hurried, return_exceptions=True):
                assert isinstance(error, StorageFailed)
                await one_receipt(ctx)

        node = await sim.node("a", agents=[shop := Shop(insist)])
        await node.publish(Order(), durable=True)
        await sim.until(lambda: shop.times)
        assert await receipts(node) == 3

    Simulation().run(scenario)


def test_equal_events_of_two_steps_stay_separate_when_a_turn_skips_the_first_step():
    class Writer(Agent):
        @rpc(Order, Order, durable=True)
        async def write(self, order: Order, ctx: Context) -> AsyncIterator[Order]:
            await ctx.step("print", one_receipt, ctx)
            yield order
            await asyncio.sleep(2)
            await ctx.step("print", one_receipt, ctx)

    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("a", agents=[Writer()])
        async with web.stream(Order(), Order, to="writer") as reply:
            async for _ in reply:
                sim.crash("a")
                await sim.restart("a")
        assert await receipts(web) == 2

    Simulation().run(scenario)


async def test_chosen_id_applies_to_one_type_and_topic_in_all_processes(url):
    events = [(Order(), ""), (Order(), "eu"), (Receipt(), "")]
    for repeated in (False, True):
        async with Node(url) as node:
            for event, topic in events:
                stored = await node.publish(event, topic=topic, durable=True, id="größe 7\r\nNats-Rollup: all")
                assert stored.duplicate is repeated


@pytest.mark.parametrize("options", [{"id": "a"}, {"id": "", "durable": True}, {"id": 7, "durable": True}])
async def test_unusable_id_is_refused(options):
    async with Node("memory://ids") as node:
        with pytest.raises(ConfigurationError, match="id="):
            await node.publish(Order(), **options)


@pytest.mark.parametrize("first", ["unsigned", "other sender", "other content", "other id", "other topic", "same"])
async def test_signed_event_is_a_duplicate_only_of_the_same_event(url, first):
    async with member(url, "web") as web, member(url, "rival") as rival:
        subject = web.subjects.durable("test.ids.Order")
        await web.publish(Order(), durable=True, id="8")
        genuine = await web.transport.last(web.streams.log, subject)
        if first in ("other sender", "other content", "same"):
            sender = rival if first == "other sender" else web
            await sender.publish(Order(number=int(first == "other content")), durable=True, id="7")
        else:
            body, place = b"" if first == "unsigned" else genuine.body, subject + ".x" * (first == "other topic")
            await rival.transport.store(place, body, message_id=chosen_id("7", subject).hex())
        stored = await web.publish(Order(), durable=True, id="7")
        assert (stored.duplicate, stored.sequence) == ((True, 2) if first == "same" else (False, 3))
