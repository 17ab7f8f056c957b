"""A run that was interrupted or has ended starts no further step, and leaves no task waiting."""

import asyncio
from contextlib import suppress

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, HandlerFailed, rpc
from agentbus.storage.turns import step_in_pieces
from agentbus.testing import Simulation


class Shop(Agent):
    def __init__(self, work):
        self.work = work

    @rpc(StringValue, StringValue, durable=True)
    async def sell(self, order, ctx):
        await self.work(ctx)
        yield order


async def buy(node):
    async with node.stream(StringValue(value="boat"), StringValue, to="shop") as answer:
        return [part.value async for part in answer]


async def plain_step(ctx, bank):
    await ctx.step("release", bank.append, "release")


async def step_in_a_task(ctx, bank):
    await asyncio.gather(plain_step(ctx, bank))


async def streaming_step(ctx, bank):
    async def release():
        bank.append("release")
        yield "released"

    async for _ in step_in_pieces(ctx, "release", release):
        pass


@pytest.mark.parametrize("undo", [plain_step, step_in_a_task, streaming_step])
def test_deployment_does_not_run_a_compensating_step(undo):
    bank = []

    async def work(ctx):
        try:
            await ctx.step("pack", asyncio.sleep, 20)
        except BaseException:
            await undo(ctx, bank)
            raise
        await ctx.step("capture", bank.append, "capture")

    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("old", agents=[Shop(work)])
        buying = asyncio.create_task(buy(web))
        await sim.sleep(1)
        await sim.node("new", agents=[Shop(work)])
        await sim.stop("old")
        return await buying

    assert Simulation(seed=1).run(scenario) == ["boat"]
    assert bank == ["capture"]


class Apologetic(Agent):
    def __init__(self, reaction):
        self.reaction = reaction

    @rpc(StringValue, StringValue, durable=True)
    async def sell(self, order, ctx):
        try:
            await ctx.step("pack", asyncio.sleep, 20)
        except BaseException as error:
            if self.reaction == "raise":
                raise ValueError("interrupted") from error
            if self.reaction == "yield":
                yield StringValue(value="sorry")
            return
        yield order


@pytest.mark.parametrize("reaction", ["return", "yield", "raise"])
def test_handler_that_catches_the_cancellation_does_not_end_its_turn(reaction):
    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("old", agents={"shop": Apologetic(reaction)})
        buying = asyncio.create_task(buy(web))
        await sim.sleep(1)
        await sim.node("new", agents={"shop": Apologetic(reaction)})
        await sim.stop("old")
        return await buying

    assert Simulation(seed=1).run(scenario) == ["boat"]


def test_timeout_of_the_handler_still_runs_a_compensating_step():
    bank = []

    async def work(ctx):
        with suppress(TimeoutError):
            async with asyncio.timeout(1):
                try:
                    await ctx.step("pack", asyncio.sleep, 20)
                finally:
                    await plain_step(ctx, bank)

    async def scenario(sim):
        return await buy(await sim.node("a", agents=[Shop(work)]))

    assert Simulation(seed=1).run(scenario) == ["boat"]
    assert bank == ["release"]


async def finishes_later(ctx, delay_s):
    await ctx.step("flight", asyncio.sleep, delay_s)


async def starts_later(ctx, delay_s):
    await asyncio.sleep(delay_s)


async def records_later(ctx, delay_s):
    await asyncio.sleep(delay_s)
    await ctx.mark("flight")


@pytest.mark.parametrize("branch", [finishes_later, starts_later, records_later])
def test_branch_of_a_failed_turn_ends_without_another_step(branch):
    bank = []
    branches = []

    async def hotel():
        await asyncio.sleep(0.1)
        raise ValueError("no room")

    async def flight(ctx):
        await branch(ctx, 1)
        await plain_step(ctx, bank)

    async def work(ctx):
        branches.append(asyncio.create_task(flight(ctx)))
        await asyncio.gather(ctx.step("hotel", hotel), *branches)

    async def scenario(sim):
        with pytest.raises(HandlerFailed, match="no room"):
            await buy(await sim.node("a", agents=[Shop(work)]))
        await sim.sleep(10)
        return [task.cancelled() for task in branches if task.done()]

    assert Simulation(seed=1).run(scenario) == [branch is not records_later]
    assert bank == []
