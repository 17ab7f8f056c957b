"""A retried event handler gets the stored reply of its turn, whatever the turn has done."""

import asyncio

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, on, rpc
from agentbus.testing import Simulation


class Payments(Agent):
    def __init__(self, work):
        self.work = work
        self.runs = []

    @rpc(StringValue, StringValue, durable=True)
    async def refund(self, refund, ctx):
        self.runs.append(await self.work(ctx))
        yield refund


class Returns(Agent):
    @on(StringValue, durable="returns")
    async def returned(self, refund, ctx):
        async with ctx.stream(refund, StringValue, to="payments") as answer:
            async for _ in answer:
                pass
        if ctx.delivery.attempt < 3:
            raise ConnectionError("the mail server is down")


async def key_in_a_step(ctx):
    return await ctx.step("pay", lambda: ctx.idempotency_key)


async def key_as_an_argument(ctx):
    return await ctx.step("pay", str, ctx.idempotency_key)


async def key_in_a_task(ctx):
    return await asyncio.gather(key_in_a_step(ctx))


async def no_key(ctx):
    return await ctx.step("poll", str)


@pytest.mark.parametrize("work", [key_in_a_step, key_as_an_argument, key_in_a_task, no_key])
def test_turn_of_a_retried_handler_runs_once(work):
    payments = Payments(work)

    async def scenario(sim):
        node = await sim.node("a", agents=[payments, Returns()])
        await node.publish(StringValue(), durable=True)
        await sim.sleep(30)

    Simulation(seed=1).run(scenario)
    assert len(payments.runs) == 1
