"""A till that lists the fares that it has booked, so that tests can see every loss, repetition and reordering."""

import asyncio

from agentbus import Backoff, Context, Message, on, rpc
from agentbus.storage import CheckpointedAgent


class Fare(Message, package="test.singletons"):
    number: int
    padding: bytes


class Ask(Message, package="test.singletons"):
    pass


class Booked(Message, package="test.singletons"):
    numbers: list[int]
    node: str
    token: int


class PlainTill(CheckpointedAgent):
    def __init__(self, before=None, after=None):
        self.numbers, self.before, self.after = [], before, after

    def snapshot(self):
        return Booked(numbers=self.numbers)

    def restore(self, state):
        self.numbers = list(Booked.FromString(state).numbers)

    @on(Fare, durable="till", backoff=Backoff(first_s=1.0, max_s=1.0))
    async def book(self, fare: Fare, ctx: Context) -> None:
        if self.before:
            await self.before(self, fare, ctx)
        self.numbers.append(fare.number)
        if self.after:
            await self.after(self, fare, ctx)

    @rpc(Ask, Booked, read_only=True)
    async def total(self, ask: Ask, ctx: Context) -> Booked:
        return Booked(numbers=self.numbers, node=ctx.node, token=ctx.fencing_token or 0)


class Till(PlainTill):
    singleton = True


async def pay(node, numbers, pause_s=0.0, size=0):
    for number in numbers:
        await node.publish(Fare(number=number, padding=bytes(size)), durable=True)
        await asyncio.sleep(pause_s)


async def booked(node, timeout_s=20.0):
    return await node.request(Ask(), Booked, to="till", timeout_s=timeout_s)


def state_of(node):
    return node.agent_statistics("till").state


def logged(sim, level):
    return [entry["event"] for entry in sim.logs if entry["level"] == level]
