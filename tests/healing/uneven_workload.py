"""An ordinary but uneven workload, in which every agent is healthy.

* Traffic comes in bursts, and half of the bursts go to the agent of one popular node.
* Most handlers take milliseconds, but one in ten takes up to three seconds.
* One request in twenty fails, and one in ten is refused. The popular agent refuses most requests.
* The cheapest cab wins most rides, and therefore has a queue.
* The event loop of each node stalls for 0.1 to 0.6 s about every ten seconds.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random

from agentbus import Agent, Context, Message, Node, Refused, cooperative, on, rpc
from agentbus.errors import AgentBusError
from agentbus.healing._codec import HealingAction

STEP_S = 0.5
"""The mean pause between two actions of one node."""
BURST = 80


class Query(Message, package="tests.uneven"):
    took_s: float


class Note(Message, package="tests.uneven"):
    took_s: float


class Ride(Message, package="tests.uneven"):
    took_s: float


async def _work(took_s: float, ctx: Context) -> None:
    await asyncio.sleep(took_s)
    if ctx.rng.random() < 0.05:
        raise RuntimeError("an occasional error")


class Office(Agent):
    """Answers requests, and shares events with the other offices."""

    named_after_node = True

    def __init__(self, refusals: float) -> None:
        self.refusals = refusals

    @rpc(Query, Query, concurrency=4, mailbox=64)
    async def answer(self, query: Query, ctx: Context) -> Query:
        if ctx.rng.random() < self.refusals:
            raise Refused("sold out")
        await _work(query.took_s, ctx)
        return query

    @on(Note, queue="offices")
    async def file(self, note: Note, ctx: Context) -> None:
        await _work(note.took_s, ctx)


class Cab(Agent):
    """Bids for rides."""

    def __init__(self, price: float) -> None:
        self.price = price

    @cooperative(Ride, Ride)
    async def drive(self, ride: Ride, ctx: Context) -> Ride:
        await _work(ride.took_s, ctx)
        return ride

    @drive.cost
    def cost(self, ride: Ride) -> float:
        return self.price


class Alarms(Agent):
    """Collects the action and the fault of each entry in the healing log."""

    def __init__(self) -> None:
        self.actions: set[tuple[str, str]] = set()

    @on(HealingAction, topic="*.*")
    async def note(self, entry: HealingAction, ctx: Context) -> None:
        self.actions.add((entry.action, entry.fault))


def agents_of(number: int) -> list[Agent]:
    """Return the agents of ``node-NUMBER``. The first node has the popular office and the cheapest cab."""
    return [Office(0.1), Cab(20.0 + number)] if number else [Office(0.6), Cab(1.0)]


async def drive(node: Node, rng: Random, seconds: float, stall: Callable[[float], object]) -> int:
    """Send one node's share of the load, and return the number of messages. `stall` blocks the node for some time."""
    loop, sent = asyncio.get_running_loop(), 0
    until_s = loop.time() + seconds

    def took_s() -> float:
        return rng.uniform(0.3, 3.0) if rng.random() < 0.1 else rng.uniform(0.001, 0.02)

    async def attempt(call: Awaitable[object]) -> None:
        with suppress(AgentBusError):
            await call

    async with asyncio.TaskGroup() as tasks:
        while loop.time() < until_s:
            await asyncio.sleep(rng.expovariate(1 / STEP_S))
            draw = rng.random()
            if draw < 0.05:
                stall(rng.uniform(0.1, 0.6))
                continue
            if draw < 0.06:
                to = rng.choice(["node-0", None])
                calls = [node.request(Query(took_s=took_s()), Query, to=to) for _ in range(BURST)]
            elif draw < 0.3:
                calls = [node.negotiate(Ride(took_s=took_s()), Ride)]
            elif draw < 0.5:
                calls = [node.publish(Note(took_s=took_s()))]
            else:
                calls = [node.request(Query(took_s=took_s()), Query)]
            sent += len(calls)
            for call in calls:
                tasks.create_task(attempt(call))
    return sent
