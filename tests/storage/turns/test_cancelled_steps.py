"""A step has no late effect after the handler has cancelled it, or after its run was interrupted."""

import asyncio
from contextlib import suppress

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Refused, rpc
from agentbus.storage.turns import step_in_pieces
from agentbus.testing import Simulation


async def decline():
    await asyncio.sleep(1)
    raise Refused("declined")


async def lost_race(ctx, book):
    booking = asyncio.create_task(ctx.step("book", book))
    timer = asyncio.create_task(ctx.step("timer", asyncio.sleep, 1))
    await asyncio.wait([booking, timer], return_when=asyncio.FIRST_COMPLETED)
    booking.cancel()


async def failed_group(ctx, book):
    with suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            group.create_task(ctx.step("book", book))
            group.create_task(ctx.step("pay", decline))


async def stream_cancelled_after_several_steps(ctx, book):
    async def pieces():
        yield await book()

    async def read():
        return [piece async for piece in step_in_pieces(ctx, "book", pieces)]

    booking = asyncio.create_task(read())
    for _ in range(5):
        await ctx.step("poll", asyncio.sleep, 0.2)
    booking.cancel()


async def timeout(ctx, book):
    with suppress(TimeoutError):
        async with asyncio.timeout(1):
            await ctx.step("book", book)


async def cancelled_by_a_timer(ctx, book):
    booking = asyncio.create_task(ctx.step("book", book))
    await asyncio.sleep(1)
    booking.cancel()


@pytest.mark.parametrize("fault", ["stop", "crash"])
@pytest.mark.parametrize("last_step", [True, False])
@pytest.mark.parametrize(
    "work", [lost_race, failed_group, stream_cancelled_after_several_steps, timeout, cancelled_by_a_timer]
)
def test_cancelled_step_does_not_start_again_after_it_was_undone(work, last_step, fault):
    calls = []

    async def book():
        calls.append("book")
        await asyncio.sleep(60)

    class Trip(Agent):
        @rpc(StringValue, StringValue, durable=True)
        async def plan(self, request, ctx):
            await work(ctx, book)
            await ctx.step("undo", calls.append, "undo")
            await (ctx.step("notify", asyncio.sleep, 20) if last_step else asyncio.sleep(20))
            yield StringValue(value="not booked")

    async def scenario(sim):
        await sim.node("old", agents=[Trip()])
        client = await sim.node("client")
        async with client.stream(StringValue(), StringValue, to="trip") as reply:
            await sim.sleep(3)
            await sim.node("new", agents=[Trip()])
            if fault == "stop":
                await sim.stop("old")
            else:
                sim.crash("old")
            return [part.value async for part in reply]

    assert Simulation().run(scenario) == ["not booked"]
    assert calls == ["book", "undo"]


@pytest.mark.parametrize("interruption", ["stop", "remove", "cancel"])
def test_step_in_its_own_task_does_not_outlive_an_interrupted_run(interruption):
    calls = []

    async def book():
        calls.append("started")
        await asyncio.sleep(40)
        calls.append("booked")

    class Trip(Agent):
        @rpc(StringValue, StringValue, durable=True)
        async def plan(self, request, ctx):
            yield StringValue(value="one moment")
            await asyncio.wait([asyncio.create_task(ctx.step("book", book))])

    async def scenario(sim):
        host = await sim.node("host", agents=[Trip()])
        client = await sim.node("client")
        async with client.stream(StringValue(), StringValue, to="trip") as reply:
            await anext(reply)
        await sim.sleep(1)
        if interruption == "stop":
            await host.stop()
        elif interruption == "remove":
            await host.remove("trip")
        else:
            await client.cancel(reply.id)
        await sim.sleep(60)

    Simulation().run(scenario)
    assert calls == ["started"]
