"""``Retry-After`` pauses a limit visibly, and for a bounded time."""

import asyncio
from contextlib import suppress

import pytest

from agentbus import Agent, Busy, HandlerFailed, rpc
from agentbus.middleware import limit
from tests.entities.journal import simulated

from .fleet import Lookup, Service, Throttled, ask, handlers, keeper_of, start, turns


@pytest.mark.parametrize(("is_durable", "sleep_s"), [(False, 0), (True, 0), (True, 100)])
@simulated
async def test_retry_after_in_a_step_pauses_the_limit_of_its_handler(sim, is_durable, sleep_s):
    service = Service()

    class Api(Agent):
        @rpc(Lookup, Lookup, durable=is_durable, concurrency=8, middleware=(limit(10),))
        async def ask(self, lookup, ctx):
            if lookup.text == "first":
                await ctx.sleep(sleep_s)
            with suppress(Throttled):
                await ctx.step("call", lambda: service.call(lookup, ctx))
            return lookup

    web = await start(sim, Api, "ab")
    service.errors.append(Throttled(30))
    first = ask(web, "first")
    await sim.sleep(sleep_s + 1)
    await asyncio.gather(first, *(ask(web) for _ in range(4)))
    assert service.starts[1] >= sleep_s + 30


async def paused_fleet(sim, service, seconds):
    web = await start(sim, handlers(service, limit(100)), "ab")
    service.errors.append(Throttled(seconds))
    with pytest.raises(HandlerFailed, match="Throttled"):
        await ask(web)
    await sim.sleep(0.1)
    return web


@pytest.mark.slow
@pytest.mark.parametrize("crashes", [False, True])
@simulated
async def test_one_call_checks_a_long_pause_every_five_minutes(sim, crashes):
    service = Service()
    web = await paused_fleet(sim, service, 86400)
    if crashes:
        sim.crash(await keeper_of(web))
    service.errors.append(Throttled(86100))
    await asyncio.gather(*(ask(web) for _ in range(5)), return_exceptions=True)
    assert service.starts == pytest.approx([0, 300, 600, 610, 610, 610], abs=3)


@simulated
async def test_one_parked_turn_checks_a_long_pause(sim):
    service = Service()

    async def body(agent, lookup, ctx):
        await ctx.step("call", lambda: service.call(lookup, ctx), limit=agent.api)

    web = await start(sim, kind := turns(body, limit(100), concurrency=1), "a")
    service.errors.append(Throttled(86400))
    for _ in range(4):
        await web.submit(kind.ask, Lookup(), to="api")
        await sim.sleep(1)
    await sim.sleep(320)
    assert service.starts == pytest.approx([0, 300, 310, 310], abs=1)


@simulated
async def test_a_new_copy_shows_the_pause(sim):
    service = Service()
    web = await paused_fleet(sim, service, 60)
    for name in "ab":
        await sim.stop(name)
    node = await sim.node("c", agents={"api": handlers(service, limit(100))()})
    with pytest.raises(Busy, match=r"the limit 'api' of 'api' is paused for another 5\d s, .* Retry-After"):
        await ask(web, timeout_s=3)
    assert node.statistics().agents["api"].limits["api"].paused == 1
    await ask(web)
    assert node.statistics().agents["api"].limits["api"].paused == 0
    warnings = [each for each in sim.logs if "Retry-After" in each["event"]]
    assert [(each["level"], each["limit"]) for each in warnings] == [("warning", "api")] * 2
