"""Outside a durable turn, two steps never share an idempotency key."""

import asyncio
from contextlib import suppress

import pytest

from agentbus import Agent, Busy
from agentbus.entities import Entity
from agentbus.middleware import retry
from agentbus.transports.memory._transport import MemoryTransport
from tests.entities.journal import simulated

from .wallets import Order, checkout

pytestmark = pytest.mark.parametrize("base", [Agent, Entity])


async def letters_after(sim, agent):
    node = await sim.node("shop", agents=[agent])
    await node.publish(Order(wallet="ann"), durable=True)
    await sim.sleep(10)
    return await node.dead_letters.ls()


@pytest.mark.parametrize("middleware", [[], [retry()]], ids=["redelivery", "middleware"])
@simulated
async def test_each_step_has_its_own_key_in_every_attempt(sim, base, middleware):
    async def act(ctx):
        def key():
            return ctx.idempotency_key

        nested = await ctx.step("order", lambda: ctx.step("pay", key))
        attempts.append([key(), await ctx.step("pay", key), await ctx.step("ship", key), nested])
        if len(attempts) == 1:
            raise Busy("not yet")

    attempts = []
    assert not await letters_after(sim, checkout(act, base=base, middleware=middleware))
    assert attempts[0] == attempts[1]
    assert len(set(attempts[0])) == 4


async def one_after_another(ctx, pay):
    for cents in (1, 2):
        await ctx.step("pay", pay, ctx, cents)


async def together(ctx, pay):
    await asyncio.gather(*(ctx.step("pay", pay, ctx, cents) for cents in (1, 2)))


async def after_a_failure(ctx, pay):
    for cents in (-1, 2):
        with suppress(TimeoutError):
            await ctx.step("pay", lambda cents=cents: pay(ctx, cents))


@pytest.mark.parametrize("program", [one_after_another, together, after_a_failure])
@simulated
async def test_second_step_of_one_name_gets_no_key(sim, base, program):
    async def pay(ctx, cents):
        paid.add((ctx.idempotency_key, cents))
        await asyncio.sleep(0.01)
        if cents < 0:
            raise TimeoutError

    paid = set()
    (letter,) = await letters_after(sim, checkout(lambda ctx: program(ctx, pay), base=base))
    assert "Name each step after its item" in letter.reason
    assert len(paid) == 1


@simulated
async def test_retry_of_a_failed_step_keeps_its_key(sim, base):
    def pay(ctx):
        keys.append(ctx.idempotency_key)
        if len(keys) == 1:
            raise TimeoutError

    async def act(ctx):
        for _ in range(2):
            with suppress(TimeoutError):
                await ctx.step("pay", lambda: pay(ctx))

    keys = []
    assert not await letters_after(sim, checkout(act, base=base))
    assert keys == [keys[0]] * 2


@simulated
async def test_step_of_an_event_from_before_the_migration_keeps_the_key_of_its_handler(sim, base, monkeypatch):
    async def act(ctx):
        keys.extend([ctx.idempotency_key, await ctx.step("pay", lambda: ctx.idempotency_key)])

    monkeypatch.setattr(MemoryTransport, "migration_time_s", 1e11, raising=False)
    keys = []
    await letters_after(sim, checkout(act, base=base))
    assert keys == [keys[0]] * 2
