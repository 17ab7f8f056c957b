"""A message that misses a later agent of `agents=` causes one warning that names the agent."""

import asyncio
from contextlib import suppress

import pytest
from google.protobuf.wrappers_pb2 import BoolValue, Int64Value, StringValue

from agentbus import Agent, every, on, on_start, rpc
from agentbus.errors import NoResponders
from agentbus.testing import Simulation


class Sender(Agent):
    def __init__(self, send):
        self.send = send

    @on_start
    async def begin(self, ctx):
        for _ in range(3):
            with suppress(NoResponders):
                await self.send(ctx)


class Receiver(Agent):
    @on_start
    async def load(self, ctx):
        await asyncio.sleep(1)

    @on(StringValue, topic="{agent}.*")
    @on(BoolValue, queue="crew")
    async def take(self, event, ctx):
        pass

    @rpc(Int64Value, Int64Value)
    async def echo(self, number, ctx):
        return number


def missed(agents):
    sim = Simulation(seed=1)
    sim.run(lambda sim: sim.node("a", agents=agents))
    return [line["agents"] for line in sim.logs if line["level"] == "warning" and "agents" in line]


SENDS = {
    "event": lambda ctx: ctx.publish(StringValue(), topic="receiver.a"),
    "queue": lambda ctx: ctx.publish(BoolValue()),
    "named": lambda ctx: ctx.request(Int64Value(), Int64Value, to="receiver"),
    "any": lambda ctx: ctx.request(Int64Value(), Int64Value),
    "gather": lambda ctx: ctx.gather(Int64Value(), Int64Value, timeout_s=0.1),
}


@pytest.mark.parametrize("kind", SENDS)
def test_warning_depends_on_the_order(kind):
    assert missed([Sender(SENDS[kind]), Receiver()]) == [["receiver"]]
    assert missed([Receiver(), Sender(SENDS[kind])]) == []


@pytest.mark.parametrize(("kind", "expected"), [("queue", []), ("any", []), ("event", []), ("gather", [["late"]])])
def test_later_agent_is_named_only_if_it_would_have_been_needed(kind, expected):
    assert missed({"receiver": Receiver(), "sender": Sender(SENDS[kind]), "late": Receiver()}) == expected


def test_timer_that_publishes_during_a_later_start_causes_one_warning():
    class Timer(Agent):
        @every(0.1)
        async def tick(self, ctx):
            await ctx.publish(BoolValue())

    assert missed([Timer(), Receiver()]) == [["receiver"]]


def test_durable_events_reach_a_later_agent_without_a_warning():
    received = []

    class Store(Agent):
        @on(StringValue, durable="store")
        async def take(self, event, ctx):
            received.append(event)

    assert missed([Sender(lambda ctx: ctx.publish(StringValue(), durable=True)), Store(), Receiver()]) == []
    assert len(received) == 3
