"""A retried event handler gets a new turn only if the earlier turn had no effect."""

import asyncio

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, on, rpc
from agentbus.testing import Simulation

from .banking import Bank, Payout, Wallets, credit, office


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


@pytest.mark.parametrize(
    ("work", "runs"), [(key_in_a_step, 1), (key_as_an_argument, 1), (key_in_a_task, 1), (no_key, 3)]
)
def test_turn_that_reads_its_key_runs_once(work, runs):
    payments = Payments(work)

    async def scenario(sim):
        node = await sim.node("a", agents=[payments, Returns()])
        await node.publish(StringValue(), durable=True)
        await sim.sleep(30)

    Simulation(seed=1).run(scenario)
    assert len(payments.runs) == runs


class StrictPayments(Payments):
    strict_idempotency = True


def call_office(ctx):
    return ctx.request(Payout(), Payout, to="office")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "work", "office_cents", "runs"),
    [
        (Payments, lambda ctx: ctx.step("credit", credit, ctx, 5), 0, 1),
        (Payments, lambda ctx: credit(ctx, 0), 0, 3),
        (Payments, lambda ctx: ctx.publish(Payout(), durable=True), 0, 1),
        (Payments, lambda ctx: ctx.publish(Payout()), 0, 3),
        (Payments, call_office, 5, 1),
        (Payments, call_office, 0, 3),
        (StrictPayments, no_key, 0, 1),
    ],
)
@pytest.mark.parametrize("signed", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_turn_runs_once_if_it_is_strict_or_has_had_an_effect(kind, work, office_cents, runs, signed):
    payments = kind(work)

    async def scenario(sim):
        await sim.node("b", agents=[Wallets(), office(lambda ctx, _: credit(ctx, office_cents), Bank())])
        node = await sim.node("a", agents=[Returns()])
        await node.add(payments, name="payments")
        await node.publish(StringValue(), durable=True)
        await sim.sleep(15)

    Simulation(seed=1, signed=signed).run(scenario)
    assert len(payments.runs) == runs
