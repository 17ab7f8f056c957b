"""Small applications with one typical mistake each. With ``fixed=True``, each is correct."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from agentbus import Agent, AgentBusError, Message, every, on, on_start, on_stop, rpc
from agentbus.entities import Entity


class Order(Message, package="tests.mistakes"):
    number: int


class Invoice(Message, package="tests.mistakes"):
    number: int


class Numbers(Message, package="tests.mistakes"):
    numbers: list[int]


async def place_orders(sim, *agents):
    """Run each agent on its own node, and return the orders that the broker has accepted."""
    for name, agent in zip("ab", agents, strict=False):
        await sim.node(name, agents=[agent])
    web, accepted = await sim.node("web"), set()
    async with sim.chaos():
        for number in range(8):
            with suppress(AgentBusError):
                await web.publish(Order(number=number), durable=True)
                accepted.add(number)
    return accepted


async def effect_without_await(sim, fixed=False):
    charged = []

    class Biller(Agent):
        @on(Order, durable="billing")
        async def bill(self, order, ctx):
            if not (fixed and order.number in charged):
                charged.append(order.number)

    await place_orders(sim, Biller())
    assert len(charged) == len(set(charged))


async def window_in_a_rare_branch(sim, fixed=False):
    seen, charged = set(), set()

    class Biller(Agent):
        @on(Order, durable="billing")
        async def bill(self, order, ctx):
            await asyncio.sleep(0.5)
            if fixed or order.number not in seen:
                seen.add(order.number)
                if order.number == 5:
                    await asyncio.sleep(0)
                charged.add(order.number)

    assert await place_orders(sim, Biller()) <= charged


async def buffer_in_memory(sim, fixed=False):
    database = set()

    class Writer(Agent):
        def __init__(self):
            self.buffer = set()

        @on(Order, durable="writer")
        async def write(self, order, ctx):
            (database if fixed else self.buffer).add(order.number)

        @every(1.0)
        async def flush(self, ctx):
            database.update(self.buffer)

        @on_stop
        async def close(self, ctx):
            await self.flush(ctx)

    assert await place_orders(sim, Writer()) <= database


async def live_event(sim, fixed=False):
    sent = set()

    class Biller(Agent):
        @on(Order, durable="billing")
        async def bill(self, order, ctx):
            await ctx.publish(Invoice(number=order.number), durable=fixed)

    class Mailer(Agent):
        @on(Invoice, **({"durable": "mail"} if fixed else {}))
        async def mail(self, invoice, ctx):
            sent.add(invoice.number)

    assert await place_orders(sim, Biller(), Mailer()) <= sent


async def check_then_act(sim, fixed=False):
    charged = []

    class Biller(Agent):
        @on(Order, durable="billing")
        async def bill(self, order, ctx):
            if order.number not in charged:
                await asyncio.sleep(0.001)
                if not (fixed and order.number in charged):
                    charged.append(order.number)

    await place_orders(sim, Biller(), Biller())
    assert len(charged) == len(set(charged))


async def overlapping_holders(sim, fixed=False):
    tokens = [0]

    class Poller(Agent):
        singleton = True

        @every(2.0)
        async def poll(self, ctx):
            token = ctx.fencing_token
            await asyncio.sleep(0.001)
            if not fixed or token >= tokens[-1]:
                tokens.append(token)

    await place_orders(sim, Poller(), Poller())
    assert tokens == sorted(tokens)


async def window_in_recovery(sim, fixed=False):
    pending, done = set(), set()

    class Worker(Agent):
        @on_start
        async def recover(self, ctx):
            for number in sorted(pending - done):
                if not fixed:
                    pending.remove(number)
                await asyncio.sleep(0.001)
                done.add(number)

        @on(Order, durable="work")
        async def accept(self, order, ctx):
            pending.add(order.number)

        @every(3.0)
        async def work(self, ctx):
            done.update(pending)

    assert await place_orders(sim, Worker()) <= done


async def unguarded_retry(sim, fixed=False):
    class Basket(Entity):
        state = Numbers

        @rpc(Order, Numbers, key=lambda order: "basket")
        async def add(self, order, ctx):
            if not (fixed and order.number in ctx.state.numbers):
                ctx.state.numbers.append(order.number)
            return ctx.state

    await sim.node("a", agents=[Basket()])
    web, basket = await sim.node("web"), []
    async with sim.chaos():
        for number in range(3):
            while number not in basket:
                with suppress(AgentBusError):
                    basket = list((await web.request(Order(number=number), Numbers, to="basket")).numbers)
                await sim.sleep(1.0)
    assert basket == [0, 1, 2]


MISTAKES = (
    effect_without_await,
    window_in_a_rare_branch,
    buffer_in_memory,
    live_event,
    check_then_act,
    overlapping_holders,
    window_in_recovery,
    unguarded_retry,
)
