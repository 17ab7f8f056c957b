"""The ids that a handler's attempts repeat."""

import asyncio
from contextlib import suppress
from itertools import count

import pytest

from agentbus import Agent, Busy
from agentbus._lowlevel import call_scope
from agentbus.entities import Entity
from agentbus.errors import DefinitionError, TooFewReplies
from agentbus.middleware import retry
from tests.entities.journal import simulated

from .wallets import DEBIT, Debit, Order, Wallets, balance, checkout, publish, request


async def gather(ctx):
    await ctx.gather(DEBIT, Debit, to=["wallets"])


async def stream(ctx):
    async with ctx.stream(DEBIT, Debit, to="wallets") as replies:
        async for _ in replies:
            pass


async def stream_all(ctx):
    async with ctx.stream_all(DEBIT, Debit, to=["wallets"]) as replies:
        async for _ in replies:
            pass


def failing_twice(*actions):
    calls = count(1)

    async def act(ctx):
        for action in actions:
            await action(ctx)
        if next(calls) <= 2:
            raise Busy("the warehouse is busy")

    return act


async def debited(sim, agent):
    node = await sim.node("shop", agents=[Wallets(), agent])
    await node.publish(Order(wallet="ann"), durable=True)
    await sim.sleep(10)
    return await balance(node)


@pytest.mark.parametrize("base", [Agent, Entity])
def test_class_that_asks_for_repeated_effects_is_refused(base):
    with pytest.raises(DefinitionError, match="Remove the attribute"):
        checkout(request, base=base, strict_idempotency=False)


@pytest.mark.parametrize("middleware", [[], [retry()]], ids=["redelivery", "middleware"])
@pytest.mark.parametrize("send", [request, publish, gather, stream, stream_all])
@pytest.mark.parametrize("base", [Agent, Entity])
@simulated
async def test_retry_repeats_two_equal_messages(sim, base, send, middleware):
    assert await debited(sim, checkout(failing_twice(send, send), base=base, middleware=middleware)) == 2


@simulated
async def test_equal_requests_before_within_and_after_nested_retries_stay_separate(sim):
    def fees(handler):
        async def charged(message, ctx):
            await request(ctx)
            await handler(message, ctx)
            await request(ctx)

        return charged

    middleware = [fees, retry(2), fees, retry(2)]
    assert await debited(sim, checkout(failing_twice(request), middleware=middleware)) == 5


@pytest.mark.parametrize(("base", "middleware"), [(Agent, [retry()]), (Agent, []), (Entity, [])])
@simulated
async def test_task_that_outlives_a_failed_attempt_keeps_its_ids(sim, base, middleware):
    fail = failing_twice()

    async def request_later(ctx):
        await asyncio.sleep(1)
        await request(ctx)

    async def act(ctx):
        await asyncio.gather(request_later(ctx), fail(ctx))

    assert await debited(sim, checkout(act, base=base, middleware=middleware)) == 1


@simulated
async def test_gather_after_a_failed_gather_is_its_retry(sim):
    async def act(ctx):
        for _ in range(2):
            with suppress(TooFewReplies):
                await ctx.gather(DEBIT, Debit, to=["wallets", "absent"], at_least=2)

    assert await debited(sim, checkout(act)) == 1


@simulated
async def test_retry_repeats_the_keys_of_tool_calls(sim):
    keys = set()

    async def call_tool(ctx):
        with call_scope(ctx, "refund", "{}"):
            keys.add(ctx.idempotency_key)

    await debited(sim, checkout(failing_twice(call_tool, call_tool), middleware=[retry()]))
    assert len(keys) == 2
