"""A full log drains even if its readers publish more than the reserve can hold."""

from contextlib import suppress
from dataclasses import replace

import pytest

from agentbus import Agent, Context, StreamLimits, on, rpc
from agentbus.entities import Entity
from agentbus.errors import AgentBusError, StorageFailed
from agentbus.storage import CheckpointedAgent
from agentbus.transports.memory._stream_registry import StreamRegistry
from tests.entities.journal import simulated
from tests.runtime.test_retention import (
    CONTENT,
    LARGE,
    LOG,
    Click,
    Invoice,
    Order,
    absent,
    cheap_large_events,  # noqa: F401
    count_in,
    offer,
)

LIMITS = StreamLimits(max_bytes=200_000)
STOPPED = "a reader has stopped, because its handlers publish to a full stream that cannot grow"


async def send_invoices(ctx, order, count, size):
    for part in range(count):
        await ctx.publish(Invoice(number=100 * order.number + part, data=bytes(size)), durable=True)


def invoices_of(orders, count):
    return [100 * order + part for order in orders for part in range(count)]


def entity(count, size, sent=None):
    """Return an agent that publishes invoices for each order. With `sent`, it also reads them."""

    class Invoicing(Entity):
        state = Invoice

        @on(Order, key="customer")
        async def bill(self, order: Order, ctx) -> None:
            await send_invoices(ctx, order, count, size)

        if sent is not None:

            @on(Invoice, key="number")
            async def send(self, invoice: Invoice, ctx) -> None:
                sent.append(invoice.number)

    return Invoicing()


def singleton(count, size, sent=None):
    class Invoicing(Entity):
        state = Invoice
        singleton = True

        @on(Order, durable="orders")
        async def bill(self, order: Order, ctx) -> None:
            await send_invoices(ctx, order, count, size)

        if sent is not None:

            @on(Invoice, durable="invoices")
            async def send(self, invoice: Invoice, ctx) -> None:
                sent.append(invoice.number)

    return Invoicing()


def checkpointed(count, size, sent=None):
    class Invoicing(CheckpointedAgent):
        def snapshot(self):
            return b""

        def restore(self, state):
            pass

        @on(Order, durable="orders")
        async def bill(self, order: Order, ctx: Context) -> None:
            await send_invoices(ctx, order, count, size)

        if sent is not None:

            @on(Invoice, durable="invoices")
            async def send(self, invoice: Invoice, ctx: Context) -> None:
                sent.append(invoice.number)

    return Invoicing()


def ordinary(count, size):
    class Invoicing(Agent):
        @on(Order, durable="orders")
        async def bill(self, order: Order, ctx: Context) -> None:
            await send_invoices(ctx, order, count, size)

    return Invoicing()


def mailing(sent):
    class Mailing(Agent):
        @on(Invoice, durable="mailing")
        async def send(self, invoice: Invoice, ctx: Context) -> None:
            sent.append(invoice.number)

    return Mailing()


async def fill(sim, agent, limits=LIMITS, size=4000):
    """Fill the log while its reader is absent. Return the publishing node, and the accepted orders."""
    shop = await absent(sim, agent, limits)
    accepted, refusal = await offer(shop, range(70), size)
    assert refusal is not None
    return shop, accepted


async def drain(sim, sent, wanted):
    await sim.restart("office")
    await sim.until(lambda: len(sent) >= len(wanted), timeout_s=300, every_s=1)
    assert sorted(sent) == wanted


async def lent(node, stream=LOG):
    return (await node.transport.stream_state(stream)).lent


@pytest.mark.slow
@pytest.mark.parametrize(
    ("reader", "limits", "size", "stream"),
    [
        (entity, LIMITS, 4000, LOG),
        (singleton, LIMITS, 4000, LOG),
        (checkpointed, LIMITS, 4000, LOG),
        (singleton, StreamLimits(max_messages=64), 0, LOG),
        (singleton, LIMITS, LARGE, CONTENT),
    ],
)
@simulated
async def test_agent_that_reads_its_own_events_drains_a_full_log(sim, reader, limits, size, stream):
    sent = []
    shop, accepted = await fill(sim, reader(3, size, sent), limits, size)
    await drain(sim, sent, invoices_of(accepted, 3))
    assert 1 < await lent(shop, stream) < 5


@pytest.mark.slow
@simulated
async def test_publishers_cannot_use_the_room_that_was_lent(sim):
    sent = []
    shop, accepted = await fill(sim, singleton(3, 4000, sent))
    await drain(sim, sent, invoices_of(accepted, 3))
    await sim.stop("office")
    later, _ = await offer(shop, range(100, 200), 4000)
    assert len(later) == pytest.approx(len(accepted), abs=2)


@pytest.mark.slow
@simulated
async def test_node_that_may_shrink_the_log_keeps_the_events_in_the_lent_room(sim):
    sent, limits = [], replace(LIMITS, shrink=True)
    shop, accepted = await fill(sim, singleton(3, 4000, sent), limits)
    await sim.restart("office")
    while (await shop.transport.stream_state(LOG)).size <= limits.max_bytes:
        await sim.sleep(1)
    await (await sim.node("late", durable=limits)).streams.ensure()
    assert await lent(shop) > 1
    await sim.until(lambda: sorted(sent) == invoices_of(accepted, 3), timeout_s=300, every_s=1)


@pytest.mark.parametrize("reader", [ordinary, singleton])
@pytest.mark.parametrize("share", [0.93, 0.98, 1.0])
@simulated
async def test_log_that_was_filled_beyond_the_reserve_drains(sim, reader, share):
    sent, accepted = [], []
    await sim.node("post", agents=[mailing(sent)], durable=LIMITS)
    shop = await absent(sim, reader(1, 4000), LIMITS)
    with suppress(StorageFailed):
        while (await shop.transport.stream_state(LOG)).fullest[1] < share:
            body = Order(number=len(accepted), data=bytes(2000)).SerializeToString()
            await shop.transport.store("default.log.retention-Order", body, message_id=str(len(accepted)))
            accepted.append(len(accepted))
    await drain(sim, sent, invoices_of(accepted, 1))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("reader", "limits", "count", "size"),
    [
        (entity, LIMITS, 1, 10_000),
        (singleton, LIMITS, 20, 2000),
        (singleton, StreamLimits(max_messages=64), 20, 0),
    ],
)
@simulated
async def test_commit_with_more_events_than_the_free_room_is_sent_in_parts(sim, reader, limits, count, size):
    sent = []
    await sim.node("post", agents=[mailing(sent)], durable=limits)
    shop, accepted = await fill(sim, reader(count, size), limits)
    await drain(sim, sent, invoices_of(accepted, count))
    assert await lent(shop) == 1


@pytest.mark.parametrize("reader", [ordinary, entity])
@simulated
async def test_event_that_is_larger_than_the_reserve_gets_room(sim, reader):
    sent = []
    await sim.node("post", agents=[mailing(sent)], durable=LIMITS)
    _, accepted = await fill(sim, reader(1, 30_000))
    await drain(sim, sent, invoices_of(accepted, 1))


@pytest.mark.slow
@simulated
async def test_turns_that_have_filled_the_log_can_publish(sim):
    class Invoicing(Agent):
        @rpc(Order, Click, durable=True)
        async def bill(self, order: Order, ctx: Context) -> Click:
            await ctx.sleep(30)
            await send_invoices(ctx, order, 1, 30_000)
            return Click()

    sent = []
    office = await sim.node("office", agents=[Invoicing(), mailing(sent)], durable=LIMITS)
    for number in range(16):
        with suppress(AgentBusError):
            await office.request(Order(number=number, data=bytes(10_000)), Click, id=str(number), timeout_s=1)
    await sim.until(lambda: sorted(sent) == invoices_of(range(16), 1), timeout_s=300, every_s=1)


@pytest.mark.slow
@pytest.mark.parametrize("base", [Agent, Entity])
@simulated
async def test_log_does_not_grow_for_the_requests_of_a_reader_that_is_failing(sim, base):
    class Desk(base):
        state = Invoice
        keyed = {"key": "customer"} if base is Entity else {}

        @rpc(Order, Click, **keyed)
        async def take(self, order: Order, ctx) -> Click:
            await ctx.publish(Order(customer="failing", data=order.data), durable=True)
            return Click()

        @on(Order, **(keyed or {"durable": "desk"}))
        async def bill(self, order: Order, ctx) -> None:
            raise ConnectionError("The bank does not answer.")

    office = await sim.node("office", agents=[Desk()], durable=LIMITS)
    for _ in range(25):
        with suppress(AgentBusError):
            await office.request(Order(customer="new", data=bytes(10_000)), Click, to="desk", timeout_s=20)
    assert 15 < await count_in(office, "default.log.retention-Order") < 20
    assert await lent(office) == 1


@pytest.mark.slow
@simulated
async def test_log_does_not_grow_for_an_absent_reader(sim):
    shop = await absent(sim, mailing([]), LIMITS)
    await sim.node("invoicing", agents=[ordinary(1, 10_000)], durable=LIMITS)
    assert (await offer(shop, range(25)))[0]
    await sim.sleep(30)
    assert await count_in(shop, "default.log.retention-Invoice") > 15
    assert await lent(shop) == 1


@pytest.mark.slow
@simulated
async def test_reader_stops_with_an_error_while_the_servers_lack_storage(sim):
    def refuse(*_):
        raise StorageFailed("insufficient storage resources available")

    sent = []
    shop, accepted = await fill(sim, singleton(3, 4000, sent))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(StreamRegistry, "lend_room", refuse)
        await sim.restart("office")
        await sim.sleep(60)
        (error,) = [each for each in sim.logs if each["event"] == STOPPED]
        assert (error["reader"], error["reason"]) == ("invoicing", "insufficient storage resources available")
        assert "cluster --max-bytes log=SIZE" in error["remedy"]
        assert len(sent) < len(accepted)
        await (await sim.node("larger", durable=StreamLimits(max_bytes=1_000_000))).streams.ensure()
        await sim.until(lambda: sorted(sent) == invoices_of(accepted, 3), timeout_s=300, every_s=1)
    assert await lent(shop) == 1
