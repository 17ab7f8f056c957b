"""Stops, restarts and crashes."""

import asyncio

import pytest

from agentbus import Backoff, Supervision
from tests.entities.journal import simulated

from .shop import Shop, raising, sleeping

pytestmark = pytest.mark.slow


@simulated
async def test_stops_use_up_no_attempts(sim, kind):
    shop = Shop(kind, sleeping(20))
    client = await shop.start(sim, drain_s=0.1)
    for count in range(1, 11):
        await sim.until(lambda count=count: len(shop.calls) == count)
        await sim.restart("shop")
    await sim.until(lambda: shop.done, every_s=1)
    assert not await client.dead_letters.ls()


@pytest.mark.parametrize("crash", [False, True])
@simulated
async def test_max_deliver_counts_interrupted_attempts(sim, kind, crash):
    shop = Shop(kind, sleeping(20), max_deliver=2)
    client = await shop.start(sim, drain_s=0.1)
    for count in (1, 2):
        await sim.until(lambda count=count: len(shop.calls) == count, every_s=0.5)
        if crash:
            sim.crash("shop")
        await sim.restart("shop")
    await sim.sleep(40)
    assert shop.attempts == [1, 2]
    assert [letter.attempts for letter in await client.dead_letters.ls()] == [2]


@simulated
async def test_stop_between_attempts_keeps_their_count(sim, kind):
    shop = Shop(kind, raising(KeyError), backoff=Backoff(first_s=2.0, max_s=2.0))
    client = await shop.start(sim)
    await sim.until(lambda: len(shop.calls) == 2)
    await sim.restart("shop")
    await sim.sleep(15)
    assert shop.attempts == [1, 2, 3, 4, 5]
    assert len(await client.dead_letters.ls()) == 1


@simulated
async def test_restart_by_supervision_keeps_the_count_of_attempts(sim, kind):
    shop = Shop(kind, raising(KeyError))
    shop.agent.supervision = Supervision(max_restarts=20)
    client = await shop.start(sim)
    await sim.sleep(40)
    assert shop.attempts == [1, 2, 3, 4, 5]
    assert len(await client.dead_letters.ls()) == 1


@simulated
async def test_broker_restart_during_a_handler_loses_and_repeats_nothing(sim, kind):
    shop = Shop(kind, sleeping(0.1))
    await shop.start(sim, 3)
    await sim.until(lambda: shop.calls)
    await sim.restart("broker")
    await sim.sleep(40)
    assert sorted(shop.done) == [0, 1, 2]


@simulated
async def test_error_that_replaces_the_cancellation_of_a_stop_loses_no_event(sim, kind):
    async def handler(order, ctx):
        try:
            await asyncio.sleep(10)
        except asyncio.CancelledError:
            raise RuntimeError("the query was interrupted") from None

    shop = Shop(kind, handler)
    await shop.start(sim, drain_s=0.1)
    await sim.until(lambda: shop.calls)
    await sim.restart("shop")
    await sim.sleep(20)
    assert shop.done == [0]


@pytest.mark.parametrize("max_deliver", [None, 1])
@simulated
async def test_cancellation_by_the_application_counts_against_its_own_event(sim, kind, max_deliver):
    async def handler(order, ctx):
        if order.number == 1:
            asyncio.current_task().cancel()
            await asyncio.sleep(1)

    shop = Shop(kind, handler, max_deliver=max_deliver)
    client = await shop.start(sim, 3)
    await sim.sleep(30)
    assert [letter.attempts for letter in await client.dead_letters.ls()] == [max_deliver or 5]
    assert set(shop.done) == {0, 2}
