"""The log keeps each event until all its readers have finished it, and only unfinished events hold its space."""

import asyncio
from contextlib import suppress

import pytest

from agentbus import Agent, Backoff, Context, Message, StreamLimits, on, rpc
from agentbus.entities import Entity
from agentbus.errors import PayloadTooLarge, StorageFull
from agentbus.messaging._durable._finished_pages import FinishedPage, page_subject
from agentbus.runtime._durable._durable_worker import DurableWorker
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation
from agentbus.transports.memory._broker import MemoryBroker
from tests.entities.journal import simulated

LOG, CONTENT = "agentbus_default_log", "agentbus_default_content"
WARNING = "unfinished events are filling their stream"
SMALL = StreamLimits(max_messages=100)
MAX_PAYLOAD, LARGE = 1 << 15, 40_000
SIZES = pytest.mark.parametrize(
    ("limits", "size", "fitting"),
    [
        (StreamLimits(max_messages=300), 0, 300),
        (StreamLimits(max_bytes=100_000), 1000, 100),
        (StreamLimits(max_bytes=200_000), LARGE, 20),
    ],
    ids=["count", "bytes", "large"],
)
DAY_S = 86400


@pytest.fixture(autouse=True)
def cheap_large_events(monkeypatch):
    """A large event is hashed in a thread, which a simulation does not allow."""
    monkeypatch.setitem(MemoryBroker.__init__.__kwdefaults__, "max_payload", MAX_PAYLOAD)

    async def call(function, *arguments):
        return function(*arguments)

    monkeypatch.setattr(asyncio, "to_thread", call)


class Order(Message, package="retention"):
    number: int = 0
    customer: str = ""
    data: bytes = b""


class Click(Message, package="retention"):
    data: bytes = b""


class Invoice(Message, package="retention"):
    number: int = 0
    data: bytes = b""


def billing(handled, broken=(), topic=">", durable="billing"):
    class Billing(Agent):
        @on(Order, topic=topic, durable=durable, backoff=Backoff(first_s=60, max_s=60))
        async def bill(self, order: Order, ctx: Context) -> None:
            if order.number in broken:
                raise ConnectionError("The bank does not answer.")
            handled.append(order.number)

    return Billing()


def customers(handled, broken=(), topic=">"):
    class Customers(Entity):
        state = Invoice

        @on(Order, key="customer", topic=topic, backoff=Backoff(first_s=60, max_s=60))
        async def note(self, order: Order, ctx) -> None:
            if order.number in broken:
                raise ConnectionError("The bank does not answer.")
            handled.append(order.number)

    return Customers()


def totals(handled):
    class Totals(CheckpointedAgent):
        singleton = True

        def snapshot(self):
            return b""

        def restore(self, state):
            pass

        @on(Order, durable="sums")
        async def add(self, order: Order, ctx: Context) -> None:
            handled.append(order.number)

    return Totals()


READERS = pytest.mark.parametrize("reader", [billing, customers])
NAMES = {billing: "durable name billing", customers: "entity customers"}


async def offer(node, numbers, size=0, topic=""):
    """Publish orders, and return the numbers of those that were accepted, and the last refusal."""
    accepted, refusal = [], None
    for number in numbers:
        try:
            await node.publish(Order(number=number, customer=str(number), data=bytes(size)), topic=topic, durable=True)
            accepted.append(number)
        except StorageFull as error:
            refusal = error
    return accepted, refusal


async def click(node, count, size=0):
    for _ in range(count):
        await node.publish(Click(data=bytes(size)), durable=True)


async def absent(sim, agent, limits):
    """Run a reader once, stop it, and return a node that publishes."""
    await sim.node("office", agents=[agent], durable=limits)
    await sim.sleep(2)
    await sim.stop("office")
    return await sim.node("shop", durable=limits)


async def count_in(node, pattern=">", stream=LOG):
    return sum((await node.transport.subjects(stream, pattern)).values())


def warnings(logs):
    return {each["reader"]: each for each in logs if each["event"] == WARNING}


@SIZES
@READERS
@simulated
async def test_full_log_refuses_events_and_resumes_when_its_reader_returns(sim, reader, limits, size, fitting):
    handled = []
    shop = await absent(sim, reader(handled), limits)
    accepted, refusal = await offer(shop, range(2 * fitting), size)
    assert fitting / 2 < len(accepted) < fitting
    assert NAMES[reader] in str(refusal)
    assert "durable rm billing" in str(refusal) or "--remove-entity customers" in str(refusal)
    assert "StreamLimits(max_messages=...)" in str(refusal) or "cluster --max-bytes" in str(refusal)
    assert NAMES[reader].split()[-1] in warnings(sim.logs)
    await sim.restart("office")
    await sim.sleep(15)
    later, refusal = await offer(shop, range(1000, 1000 + 2 * fitting), size)
    await sim.sleep(5)
    assert refusal is None
    assert sorted(handled) == accepted + later


@pytest.mark.parametrize("size", [0, LARGE])
@READERS
@simulated
async def test_waiting_events_outlast_a_month_and_finished_ones_do_not(sim, reader, size):
    handled = []
    shop = await absent(sim, reader(handled), StreamLimits())
    await offer(shop, range(3), size)
    await click(shop, 2, size)
    await sim.stop("shop")
    await sim.skip(31 * DAY_S)
    shop = await sim.restart("shop")
    await click(shop, 1)
    await sim.sleep(15)
    assert await count_in(shop, "default.log.retention-Click") == 1
    await sim.restart("office")
    await sim.sleep(15)
    assert sorted(handled) == [0, 1, 2]
    await sim.skip(2 * 3600)
    await sim.sleep(15)
    assert await count_in(shop, "default.log.retention-Order") == 0
    assert not size or await count_in(shop, stream=CONTENT) == 0


@simulated
async def test_new_subscriber_replays_the_finished_events_within_the_limits(sim):
    shop, handled = await sim.node("shop", durable=SMALL), []
    await offer(shop, range(300))
    await sim.node("office", agents=[billing(handled)], durable=SMALL)
    await sim.sleep(1)
    assert len(handled) >= 55
    assert handled == list(range(300 - len(handled), 300))


@pytest.mark.slow
@SIZES
@READERS
@simulated
async def test_abandoned_reader_holds_only_its_own_events(sim, reader, limits, size, fitting):
    handled = []
    shop = await absent(sim, reader(handled), limits)
    await offer(shop, range(10), size)
    await click(shop, 3 * fitting, size)
    await sim.restart("office")
    await sim.sleep(15)
    assert sorted(handled) == list(range(10))


@simulated
async def test_stopped_checkpointed_agent_keeps_its_events_and_is_named(sim):
    handled = []
    shop = await absent(sim, totals(handled), SMALL)
    await offer(shop, range(10))
    await click(shop, 300)
    accepted, refusal = await offer(shop, range(10, 200))
    assert "singleton totals" in str(refusal)
    assert "`await Checkpoints(await Bucket.open(node, 'checkpoints')).forget('totals')`" in str(refusal)
    await sim.skip(8 * DAY_S)
    await sim.restart("office")
    await sim.sleep(15)
    later, refusal = await offer(shop, range(200, 400))
    await sim.sleep(5)
    assert (handled, refusal) == ([*range(10), *accepted, *later], None)


@READERS
@simulated
async def test_abandoned_reader_of_one_topic_does_not_hold_the_other_topics(sim, reader):
    handled = []
    shop = await absent(sim, reader(handled, topic="eu.*"), SMALL)
    await offer(shop, range(10), topic="eu.fr")
    for topic in ("us.ny", "eu", ""):
        assert (await offer(shop, range(100, 200), topic=topic))[1] is None
    await sim.restart("office")
    await sim.sleep(15)
    assert (handled if reader is billing else sorted(handled)) == list(range(10))


@simulated
async def test_abandoned_entity_holds_only_its_own_retried_letters(sim):
    handled, failing = [], [True]

    class Customers(Entity):
        state = Invoice

        @on(Order, key="customer", max_deliver=1)
        async def note(self, order: Order, ctx) -> None:
            if failing:
                raise ValueError("broken")
            handled.append(order.number)

    class Counting(Agent):
        @on(Click, durable="counting", max_deliver=1)
        async def count(self, click: Click, ctx: Context) -> None:
            if failing:
                raise ValueError("broken")

    shop = await sim.node("shop", agents=[Counting()], durable=SMALL)
    await sim.node("office", agents=[Customers()], durable=SMALL)
    await offer(shop, [1])
    await sim.sleep(5)
    await sim.stop("office")
    await click(shop, 5)
    await sim.sleep(5)
    failing.clear()
    for letter in await shop.dead_letters.ls():
        await shop.dead_letters.retry(letter.number)
    await click(shop, 200)
    assert await count_in(shop, "default.log.agentbus-wire-v1-ReturnedEvent.*") == 1
    await sim.restart("office")
    await sim.sleep(15)
    assert handled == [1]


@pytest.mark.slow
@SIZES
@READERS
@simulated
async def test_failing_events_do_not_hold_the_finished_events_of_their_subject(sim, reader, limits, size, fitting):
    handled, broken = [], {0, 7, fitting}
    for name in ("office", "branch"):
        await sim.node(name, agents=[reader(handled, broken)], durable=limits)
    await sim.sleep(15)
    _, refusal = await offer(await sim.node("shop", durable=limits), range(3 * fitting), size)
    assert refusal is None
    broken.clear()
    await sim.sleep(90)
    assert sorted(handled) == list(range(3 * fitting))


@simulated
async def test_event_stays_until_each_of_two_names_has_finished_it(sim):
    first, second, broken = [], [], [{0, 5}, {1, 6}]
    agents = {"a": billing(first, broken[0]), "b": billing(second, broken[1], durable="audit")}
    office = await sim.node("office", agents=agents, durable=SMALL)
    assert (await offer(office, range(300)))[1] is None
    for each in broken:
        each.clear()
    await sim.sleep(90)
    assert sorted(first) == sorted(second) == list(range(300))
    await click(office, 100)
    assert await count_in(office, page_subject("default"), "agentbus_default_seen") == 0


@pytest.mark.slow
@simulated
async def test_sleeping_turn_does_not_hold_the_finished_turns(sim):
    class Worker(Agent):
        @rpc(Order, Invoice, durable=True)
        async def work(self, order: Order, ctx: Context) -> Invoice:
            if not order.number:
                await ctx.sleep(600)
            return Invoice(number=order.number)

    office = await sim.node("office", agents=[Worker()], durable=SMALL)
    sleeper = asyncio.ensure_future(office.request(Order(), Invoice, to="worker", timeout_s=1000))
    for number in range(1, 200):
        await office.request(Order(number=number), Invoice, to="worker", timeout_s=60)
    assert (await sleeper).number == 0


@pytest.mark.slow
@simulated
async def test_log_that_sleeping_turns_have_filled_does_not_recommend_their_removal(sim):
    class Worker(Agent):
        @rpc(Order, Invoice, durable=True)
        async def work(self, order: Order, ctx: Context) -> Invoice:
            await ctx.sleep(600)
            return Invoice()

    office = await sim.node("office", agents=[Worker()], durable=StreamLimits(max_messages=16))
    requests = (office.request(Order(number=each), Invoice, to="worker", timeout_s=1000) for each in range(16))
    refusal = str(next(each for each in await asyncio.gather(*requests, return_exceptions=True) if each != Invoice()))
    assert "unfinished turns, which `agentbus turn ls` lists" in refusal
    assert "durable rm" not in refusal


@pytest.mark.parametrize("page", [FinishedPage("", [1, 2, 3]), FinishedPage("earlier", [1]), None])
@simulated
async def test_page_cannot_finish_undelivered_events_or_those_of_an_earlier_consumer(sim, page):
    handled, broken = [], {0}
    shop = await absent(sim, billing(handled, broken), SMALL)
    await offer(shop, range(3))
    if page and page.created:
        await sim.restart("office")
        await sim.sleep(1)
        await sim.stop("office")
    await shop.streams.ensure_seen()
    subject = page_subject("default", "shop", "billing--retention-Order", "x")
    await shop.transport.store(subject, page.encode() if page else b"[1", message_id="x")
    await click(shop, 200)
    broken.clear()
    await sim.restart("office")
    await sim.sleep(90)
    assert sorted(handled) == [0, 1, 2]


def invoicing(size):
    class Invoicing(Agent):
        @on(Order, durable="invoicing")
        async def bill(self, order: Order, ctx: Context) -> None:
            for _ in range(2):
                await ctx.publish(Invoice(number=order.number, data=bytes(size)), durable=True)

    return Invoicing()


def invoicing_entity(size):
    class Invoicing(Entity):
        state = Invoice

        @on(Order, key="number")
        async def bill(self, order: Order, ctx) -> None:
            if order.number % 30 == 0:
                await ctx.publish(Invoice(number=order.number, data=bytes(size)), durable=True)

    return Invoicing()


def mailing(sent, size):
    class Mailing(Agent):
        @on(Invoice, durable="mailing")
        async def send(self, invoice: Invoice, ctx: Context) -> None:
            await asyncio.sleep(0.1)
            await ctx.publish(Click(data=bytes(size)), durable=True)
            sent.append(invoice.number)

    return Mailing()


@pytest.mark.parametrize(
    ("limits", "size", "fitting"),
    [(StreamLimits(max_messages=200), 0, 200), (StreamLimits(max_bytes=700_000), LARGE, 70)],
    ids=["small", "large"],
)
@pytest.mark.slow
@pytest.mark.sampled(1)
@simulated
async def test_full_log_drains_through_a_chain_of_publishing_handlers(sim, limits, size, fitting):
    sent = []
    await sim.node("office", agents=[invoicing(size), mailing(sent, size)], durable=limits)
    await sim.stop("office")
    accepted, refusal = await offer(await sim.node("shop", durable=limits), range(fitting), size)
    assert refusal is not None
    office = await sim.restart("office")
    await sim.until(lambda: len(sent) >= 2 * len(accepted), timeout_s=600, every_s=1)
    assert sorted(sent) == sorted(2 * accepted)
    assert not await office.dead_letters.ls()


@simulated
async def test_full_log_drains_through_an_entity_that_publishes(sim):
    sent, limits = [], StreamLimits(max_bytes=300_000)
    await sim.node("office", agents=[invoicing_entity(1000), mailing(sent, 0)], durable=limits)
    await sim.sleep(2)
    await sim.stop("office")
    accepted, refusal = await offer(await sim.node("shop", durable=limits), range(1, 300), 1000)
    assert refusal is not None
    await sim.restart("office")
    await sim.sleep(60)
    assert sorted(sent) == [each for each in accepted if each % 30 == 0]


@simulated
async def test_burst_leaves_the_reserve_to_the_handlers(sim):
    shop = await absent(sim, billing([]), StreamLimits(max_messages=1000))
    await asyncio.gather(*(offer(shop, [number]) for number in range(2000)))
    assert 800 < await count_in(shop) <= 875


@simulated
async def test_event_does_not_overtake_those_that_have_waited_for_a_check_of_the_room(sim):
    shop = await sim.node("shop", agents=[billing([])])
    publishing = []
    for number in range(20):
        publishing.append(asyncio.create_task(shop.publish(Order(number=number), durable=True)))
        await asyncio.sleep(0)
    assert [stored.sequence for stored in await asyncio.gather(*publishing)] == list(range(1, 21))


@simulated
async def test_entity_does_not_publish_again_after_the_log_has_turned_over(sim):
    """The record still lists the events of a commit if its holder dies after it has sent them."""
    sent = []
    await sim.node("post", agents=[mailing(sent, 0)], durable=SMALL)
    office = await sim.node("office", agents=[invoicing_entity(0)], durable=SMALL)
    shop = await sim.node("shop", durable=SMALL)
    await sim.sleep(2)
    store_all = office.transport.store_all

    async def die_after_sending(writes, **options):
        stored = await store_all(writes, **options)
        if any("Invoice" in each.subject for each in writes):
            await asyncio.Event().wait()
        return stored

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(office.transport), "store_all", lambda _, writes, **more: die_after_sending(writes, **more))
        await offer(shop, [30])
        await sim.sleep(1)
        sim.crash("office")
    await click(shop, 300)
    await sim.skip(8 * DAY_S)
    await sim.restart("office")
    await sim.sleep(60)
    assert sent == [30]


@simulated
async def test_crashed_handler_does_not_publish_again_after_a_month(sim):
    """The event that a busy handler has published is the only record of that call."""
    sent, hangs = [], {3}

    class Invoicing(Agent):
        @on(Order, durable="invoicing")
        async def bill(self, order: Order, ctx: Context) -> None:
            await ctx.publish(Invoice(number=order.number), durable=True)
            if order.number in hangs:
                await asyncio.Event().wait()

    shop = await sim.node("shop", agents=[mailing(sent, 0)])
    await sim.node("office", agents=[Invoicing()])
    await offer(shop, range(4))
    await sim.sleep(0.5)
    sim.crash("office")
    hangs.clear()
    await sim.skip(31 * DAY_S)
    await sim.sleep(15)
    await sim.restart("office")
    await sim.sleep(60)
    assert sent == [0, 1, 2, 3]


@pytest.mark.parametrize("size", [0, LARGE])
@simulated
async def test_retried_dead_letter_waits_for_its_reader(sim, size):
    handled, failing, limits = [], [True], StreamLimits(max_bytes=200_000, max_messages=100)

    class Billing(Agent):
        @on(Order, durable="billing", max_deliver=1)
        async def bill(self, order: Order, ctx: Context) -> None:
            if failing:
                raise ValueError("broken")
            handled.append(len(order.data))

    shop = await sim.node("shop", durable=limits)
    await sim.node("office", agents=[Billing()], durable=limits)
    await offer(shop, [1], size)
    await sim.sleep(5)
    await sim.stop("office")
    await shop.dead_letters.retry((await shop.dead_letters.ls())[0].number)
    await click(shop, 40 if size else 200, size)
    await sim.skip(8 * DAY_S)
    failing.clear()
    await sim.restart("office")
    await sim.sleep(5)
    assert handled == [size]


@simulated
async def test_payload_above_the_limit_of_its_stream_is_too_large_and_removes_nothing(sim):
    shop = await sim.node("shop", durable=StreamLimits(max_bytes=200_000))
    await click(shop, 1, LARGE)
    limit, pieces = (await shop.transport.stream_state(CONTENT)).limits.max_bytes, await count_in(shop, stream=CONTENT)
    with pytest.raises(PayloadTooLarge, match="cluster --max-bytes content=SIZE"):
        await click(shop, 1, limit)
    await sim.sleep(15)
    assert await count_in(shop, stream=CONTENT) == pieces


@simulated
async def test_payload_without_an_event_is_removed_after_an_hour(sim):
    shop = await sim.node("shop")
    await click(shop, 1)
    await shop.bus.departures.keep("retention.Order", bytes(LARGE), 5.0)
    await sim.skip(1800)
    assert await count_in(shop, stream=CONTENT)
    await sim.skip(2 * 3600)
    await sim.sleep(15)
    assert not await count_in(shop, stream=CONTENT)


@simulated
async def test_payload_of_the_last_release_stays_while_an_event_from_its_time_waits(sim):
    shop = await absent(sim, billing([]), StreamLimits())
    await shop.bus.departures.keep("retention.Order", bytes(LARGE), 5.0, "shop.1f-7")
    await offer(shop, [1])
    await sim.skip(8 * DAY_S)
    await sim.sleep(15)
    assert await count_in(shop, stream=CONTENT)
    await sim.restart("office")
    await sim.skip(2 * 3600)
    await sim.sleep(15)
    assert not await count_in(shop, stream=CONTENT)


@simulated
async def test_warning_comes_at_half_of_the_limit_and_not_for_finished_events(sim):
    shop = await absent(sim, billing([]), SMALL)
    await offer(shop, range(10))
    await click(shop, 200)
    await offer(shop, range(35))
    await sim.sleep(400)
    assert not warnings(sim.logs)
    await offer(shop, range(10))
    await sim.sleep(400)
    assert warnings(sim.logs)["billing"]["used"] in {f"{each}% of max_messages" for each in range(50, 56)}


@SIZES
@READERS
@simulated
async def test_explicit_option_drops_the_oldest_events_and_counts_them(sim, reader, limits, size, fitting):
    handled = []
    limits = StreamLimits(max_bytes=limits.max_bytes, max_messages=limits.max_messages, drop_unfinished=True)
    shop = await absent(sim, reader(handled), limits)
    assert (await offer(shop, range(2 * fitting), size))[1] is None
    await sim.sleep(15)
    await sim.restart("office")
    await sim.sleep(15)
    lost = shop.statistics().lost
    assert lost >= fitting
    assert sorted(handled) == list(range(lost, 2 * fitting))
    assert sum(each["lost"] for each in sim.logs if "were dropped" in each["event"]) == lost


@simulated
async def test_explicit_option_applies_the_age_limit(sim):
    shop = await absent(sim, billing([]), StreamLimits(max_age_s=600, drop_unfinished=True))
    await offer(shop, range(3))
    await sim.sleep(700)
    assert shop.statistics().lost == 3


@simulated
async def test_damaged_entity_holds_the_whole_log_and_is_named(sim):
    shop = await absent(sim, customers([]), SMALL)
    await shop.transport.store("$KV.default_entity-customers.types", b"\xff", message_id="x")
    with suppress(StorageFull):
        await click(shop, 100)
    assert "entity customers" in str((await offer(shop, [1]))[1])


def test_event_that_arrives_after_its_agents_stop_is_returned_silently(monkeypatch):
    async def scenario(sim):
        late = []
        with monkeypatch.context() as patch:
            patch.setattr(DurableWorker, "offer", lambda *arguments: late.append(arguments))
            node = await sim.node("a", agents=[billing([])])
            await offer(node, [1])
            await sim.sleep(1)
            await node.remove("billing")
        DurableWorker.offer(*late[0])
        successor = await sim.node("b", agents=[billing([])])
        await sim.sleep(2)
        assert successor.agent_statistics("billing").behaviors["bill"].handled == 1
        assert not [each for each in sim.logs if "dropped" in each["event"]]

    Simulation(seed=1).run(scenario)
