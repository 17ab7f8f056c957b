"""The reserved and the added room of a full log serve stored work, and no new work."""

from contextlib import suppress

import pytest

from agentbus import Agent, Context, cooperative, on, rpc
from agentbus.entities import Entity
from agentbus.errors import AgentBusError
from tests.entities.journal import simulated
from tests.runtime.test_full_log import LIMITS, drain, fill, invoices_of, lent, mailing, send_invoices, singleton
from tests.runtime.test_retention import LOG, Click, Invoice, Order, absent, billing, offer


class PlainDesk(Agent):
    @rpc(Order, Click)
    async def take(self, order: Order, ctx: Context) -> Click:
        await ctx.publish(order, durable=True)
        return Click()


class EntityDesk(Entity):
    state = Invoice

    @rpc(Order, Click, key="customer")
    async def take(self, order: Order, ctx) -> Click:
        await ctx.publish(order, durable=True)
        return Click()


class TurnDesk(Agent):
    @rpc(Order, Click, durable=True)
    async def take(self, order: Order, ctx: Context) -> Click:
        await ctx.sleep(86400)
        return Click()


async def ask(shop, numbers):
    for number in numbers:
        with suppress(AgentBusError):
            await shop.request(Order(number=number, customer="new", data=bytes(4000)), Click, to="desk", timeout_s=12)


async def used(node):
    return (await node.transport.stream_state(LOG)).fullest[1]


@pytest.mark.slow
@pytest.mark.parametrize("desk", [PlainDesk, EntityDesk, TurnDesk])
@pytest.mark.parametrize("has_grown", [False, True])
@simulated
async def test_new_requests_fill_a_log_only_as_far_as_direct_publishers(sim, desk, has_grown):
    sent = []
    if has_grown:
        shop, accepted = await fill(sim, singleton(3, 4000, sent))
        await drain(sim, sent, invoices_of(accepted, 3))
        await sim.stop("office")
        assert await lent(shop) > 1
    else:
        shop = await absent(sim, billing([]), LIMITS)
    await sim.node("front", agents={"desk": desk()}, durable=LIMITS)
    await ask(shop, range(100, 155))
    assert 0.8 < await used(shop) < 0.9


@pytest.mark.parametrize("way", ["request", "two requests", "entity", "job"])
@simulated
async def test_handlers_for_which_a_reader_waits_may_use_the_reserve(sim, way):
    class Reader(Agent):
        @on(Order, durable="orders")
        async def bill(self, order: Order, ctx: Context) -> None:
            if way == "job":
                await ctx.delegate(order, Click, deadline_s=60)
            else:
                await ctx.request(order, Click, to={"request": "printer", "two requests": "relay"}.get(way, "ledger"))

    class Relay(Agent):
        @rpc(Order, Click)
        async def relay(self, order: Order, ctx: Context) -> Click:
            return await ctx.request(order, Click, to="printer")

    async def invoice(order: Order, ctx) -> Click:
        await send_invoices(ctx, order, 1, 6000)
        return Click()

    class Printer(Agent):
        @rpc(Order, Click)
        async def take(self, order: Order, ctx: Context) -> Click:
            return await invoice(order, ctx)

    class Ledger(Entity):
        state = Invoice

        @rpc(Order, Click, key="customer")
        async def take(self, order: Order, ctx) -> Click:
            return await invoice(order, ctx)

    class Bidder(Agent):
        @cooperative(Order, Click)
        async def take(self, order: Order, ctx: Context) -> Click:
            return await invoice(order, ctx)

        @take.cost
        def cost(self, order: Order) -> float:
            return 1.0

    sent = []
    await sim.node("post", agents=[mailing(sent), Relay(), Printer(), Ledger(), Bidder()], durable=LIMITS)
    shop, accepted = await fill(sim, Reader())
    await shop.transport.store(
        "default.log.retention-Order",
        Order(number=99, customer="last", data=bytes(5000)).SerializeToString(),
        message_id="99",
    )
    assert await used(shop) > 7 / 8
    await drain(sim, sent, invoices_of([*accepted, 99], 1))


@pytest.mark.slow
@simulated
async def test_dead_letters_return_to_a_log_that_handlers_have_filled(sim):
    booked, release = [], {"is_faulty": True}

    class Invoicing(Agent):
        @on(Order, durable="orders")
        async def bill(self, order: Order, ctx: Context) -> None:
            await send_invoices(ctx, order, 1, 4000)

    class Books(Agent):
        @on(Invoice, durable="books", max_deliver=1)
        async def book(self, invoice: Invoice, ctx: Context) -> None:
            if release["is_faulty"]:
                raise KeyError("vat")
            booked.append(invoice.number)

    await sim.node("books", agents=[Books()], durable=LIMITS)
    shop = await sim.node("shop", agents=[Invoicing()], durable=LIMITS)
    accepted, _ = await offer(shop, range(100))
    await sim.sleep(60)
    assert await used(shop) > 0.91
    release["is_faulty"] = False
    for _ in range(10):
        for letter in await shop.dead_letters.ls():
            with suppress(AgentBusError):
                await shop.dead_letters.retry(letter.number)
        await sim.sleep(40)
    assert sorted(booked) == invoices_of(accepted, 1)
