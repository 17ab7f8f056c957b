"""A singleton that lists its events of two types in the order in which their handlers end."""

import asyncio

from agentbus import Backoff, Context, Message, on, rpc
from tests.security.guards import guard

from .till import Ask, Booked, Fare, Till


class Tip(Message, package="test.journal"):
    number: int
    padding: bytes


class Journal(Till):
    @on(Tip, durable="till", backoff=Backoff(first_s=1.0, max_s=1.0))
    async def tip(self, tip: Tip, ctx: Context) -> None:
        self.numbers.append(tip.number)

    @rpc(Ask, Booked, read_only=True)
    async def total(self, ask: Ask, ctx: Context) -> Booked:
        await ctx.caught_up()
        return Booked(numbers=self.numbers)


async def slowly(*_):
    await asyncio.sleep(0.05)


async def alternate(node, numbers):
    """Publish the even numbers as fares, and the odd numbers as tips."""
    for number in numbers:
        await node.publish((Tip if number % 2 else Fare)(number=number), durable=True)


async def start(sim, name, agent=None, signed=False):
    """Start a simulated node, which hosts `agent` as "till"."""
    options = {"guard": guard(name, "till", clock=lambda: 946_684_800.0 + sim.now())} if signed else {}
    return await sim.node(name, realm="city", agents={"till": agent} if agent else {}, **options)
