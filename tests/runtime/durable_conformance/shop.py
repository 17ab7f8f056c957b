"""Hosts one durable event handler in any kind of agent, for the tests of options and exact attempts."""

import asyncio
from dataclasses import dataclass

from agentbus import Agent, Message, on, on_stop, rpc

from .kinds import CHECKPOINTED_EVENT, ENTITY_EVENT, EVENT, SINGLETON_ENTITY_EVENT, SINGLETON_EVENT, Tally, tally_of

KINDS = {
    "ordinary": EVENT,
    "singleton": SINGLETON_EVENT,
    "entity": ENTITY_EVENT,
    "checkpointed": CHECKPOINTED_EVENT,
    "singleton_entity": SINGLETON_ENTITY_EVENT,
}

ONE_KEY_KINDS = ("singleton", "checkpointed", "singleton_entity")


class Order(Message, package="conformance"):
    key: str
    number: int


class Invoice(Message, package="conformance"):
    number: int


@dataclass(frozen=True)
class Call:
    number: int
    attempt: int
    last: bool
    message_id: str
    at_s: float


class Shop:
    """An agent class that counts each call in its state, and then awaits `handler`. `options` are passed to `on`."""

    def __init__(self, kind, handler, **options):
        self.calls = []
        self.done = []
        self.stops = 0
        shop = self
        if kind in ONE_KEY_KINDS:
            options.pop("concurrency", None)  # Their handlers run one at a time.
        keyed = {"key": "key"} if kind == "entity" else {}

        async def record(order, ctx):
            delivery = ctx.delivery
            shop.calls.append(Call(order.number, delivery.attempt, delivery.last, ctx.message_id, ctx.now()))
            await handler(order, ctx)
            shop.done.append(order.number)

        class Hosted(KINDS[kind].define(Order, record, **options)):
            @rpc(Order, Tally, **keyed)
            async def read(self, order, ctx):
                return tally_of(self, ctx)

            @on_stop
            async def stopped(self, ctx):
                shop.stops += 1

        self.agent = Hosted

    async def start(self, sim, orders=1, **options):
        """Host the agent on the node "shop", place the orders, and return a client node."""
        client = await sim.node("client")
        self.node = await sim.node("shop", agents={"shop": self.agent()}, **options)
        await place(client, orders)
        return client

    @property
    def attempts(self):
        return [call.attempt for call in self.calls]


async def place(node, orders):
    for number in range(orders):
        await node.publish(Order(key=str(number), number=number), durable=True)


async def calls_in_state(node):
    return (await node.request(Order(key="0"), Tally, to="shop")).calls


async def invoice_ids(sim):
    """Return a list that receives the message id of each invoice."""
    ids = []

    class Books(Agent):
        @on(Invoice, durable="books")
        async def book(self, invoice, ctx):
            ids.append(ctx.message_id)

    await sim.node("books", agents=[Books()])
    return ids


def raising(error, times=float("inf")):
    """Return a handler whose first calls raise `error`."""

    async def handler(order, ctx):
        nonlocal times
        times -= 1
        if times >= 0:
            raise error("failed")

    return handler


def sleeping(seconds):
    return lambda order, ctx: asyncio.sleep(seconds)
