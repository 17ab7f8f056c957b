"""A node that stops gracefully must not fail a turn whose requests its other agents refuse."""

import asyncio

import pytest

from agentbus import Agent, Message, NoResponders, Refused, rpc
from agentbus.entities import Entity
from agentbus.errors import DeadlineExceeded
from agentbus.testing import Simulation


class Credit(Message, package="stopping_nodes"):
    wallet: str
    cents: int


class Balance(Message, package="stopping_nodes"):
    cents: int


class Wallets(Entity):
    state = Balance

    @rpc(Credit, Balance, key="wallet")
    async def credit(self, credit, ctx):
        ctx.state.cents += credit.cents
        return ctx.state


class Transfers(Agent):
    def __init__(self, pay):
        self.pay = pay

    @rpc(Balance, Balance, durable=True)
    async def transfer(self, _, ctx):
        await ctx.step("check", asyncio.sleep, 2)
        yield await self.pay(ctx)


async def outside_a_step(ctx):
    return await ctx.request(Credit(wallet="bob", cents=100), Balance, to="wallets")


async def in_a_step(ctx):
    return await ctx.step("credit", outside_a_step, ctx)


async def in_concurrent_steps(ctx):
    balance, _ = await asyncio.gather(ctx.step("pay", in_a_step, ctx), ctx.step("wait", asyncio.sleep, 1))
    return balance


async def with_a_fallback(ctx):
    try:
        return await in_a_step(ctx)
    except NoResponders:
        return await ctx.step("give up", Balance)


async def as_a_result(ctx):
    async def credit():
        try:
            return await outside_a_step(ctx)
        except NoResponders:
            return Balance()

    return await ctx.step("credit", credit)


async def wrapped_in_a_task_group(ctx):
    async def credit():
        try:
            async with ctx.stream(Balance(), Balance, to="rates") as answer:
                await anext(answer)
        except NoResponders as error:
            raise RuntimeError("no rate") from error

    async def credit_in_a_group():
        async with asyncio.TaskGroup() as group:
            group.create_task(credit())

    await ctx.step("rate", credit_in_a_group)
    return await in_a_step(ctx)


class Rates(Agent):
    @rpc(Balance, Balance)
    async def rate(self, request, ctx):
        yield request


async def transfer(node):
    async with node.stream(Balance(), Balance, to="transfers") as answer:
        return [part.cents async for part in answer]


@pytest.mark.slow
@pytest.mark.parametrize(
    "pay", [outside_a_step, in_a_step, in_concurrent_steps, with_a_fallback, as_a_result, wrapped_in_a_task_group]
)
def test_turn_continues_after_a_graceful_restart(pay):
    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("bank", agents=[Wallets(), Rates(), Transfers(pay)])
        running = asyncio.create_task(transfer(web))
        await sim.sleep(1)
        await sim.stop("bank")
        await sim.node("successor", agents=[Wallets(), Rates(), Transfers(pay)])
        return await running

    assert Simulation(seed=1).run(scenario) == [100]


def test_refusal_during_a_stop_ends_the_turn():
    async def refuse(ctx):
        raise Refused("no credit")

    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("bank", agents=[Transfers(refuse)])
        running = asyncio.create_task(transfer(web))
        await sim.sleep(1)
        await sim.stop("bank")
        with pytest.raises(Refused, match="no credit"):
            await running

    Simulation(seed=1).run(scenario)


def test_absent_agent_is_an_outage_for_the_turn_of_a_running_node():
    async def scenario(sim):
        node = await sim.node("bank", agents=[Transfers(in_a_step)])
        with pytest.raises(DeadlineExceeded, match="after NoResponders"):
            async with node.stream(Balance(), Balance, to="transfers", timeout_s=10) as answer:
                await anext(answer)

    Simulation(seed=1).run(scenario)
