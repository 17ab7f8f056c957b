"""Copies whose limits have different conditions, as during a release."""

import asyncio

import pytest

from agentbus.middleware import limit
from tests.entities.journal import simulated

from .fleet import Lookup, Service, ask, handlers, keeper_of, publish, start, turns

SLOTS = pytest.mark.parametrize("slots", [{"running": 2}, {"tenant_running": 2}])


async def mixed_fleet(sim, service, kept, other):
    """Start the keeper "a" and the copy "b", and return a further node."""
    web = await start(sim, handlers(service, kept), "a")
    await ask(web)
    await sim.node("b", agents={"api": handlers(service, other)()})
    assert await keeper_of(web) == "a"
    return web


@SLOTS
@simulated
async def test_the_keepers_slots_apply_to_a_copy_without_slots(sim, slots):
    service = Service()
    web = await mixed_fleet(sim, service, limit(5, **slots), limit(5))
    await publish(web, 40, seconds=1)
    await sim.until(lambda: len(service.finished) == 41, timeout_s=22)
    assert service.most_running == 2


@SLOTS
@simulated
async def test_a_keeper_without_slots_grants_its_whole_rate(sim, slots):
    service = Service()
    web = await mixed_fleet(sim, service, limit(5), limit(5, **slots))
    await publish(web, 40, seconds=1)
    await sim.until(lambda: len(service.finished) == 41, timeout_s=11)
    assert service.peak() == 5


@SLOTS
@pytest.mark.parametrize("adds", [True, False])
@simulated
async def test_a_new_keeper_cancels_no_call_of_the_new_release(sim, slots, adds):
    service, terms = Service(), [limit(5), limit(5, **slots)]
    web = await mixed_fleet(sim, service, *(terms if adds else reversed(terms)))
    await sim.until(lambda: ask(web, "long", seconds=30) and "b" in service.running, every_s=1, timeout_s=200)
    running, finished = service.running.count("b"), len(service.finished)
    await sim.stop("a")
    await sim.sleep(31)
    assert len(service.finished) >= finished + running
    assert not [each for each in sim.logs if "lost its slot" in each["event"]]


@simulated
async def test_nested_permits_of_a_mere_rate_do_not_wait_for_the_keepers_slot(sim):
    service = Service()

    async def body(agent, lookup, ctx):
        await ctx.step("call", lambda: service.call(lookup, ctx), limit=agent.api)

    web = await start(sim, handlers(service, limit(5, running=1)), "a")
    await ask(web)

    kind = turns(body, limit(5), as_middleware=True)
    await sim.node("b", agents={"api": kind()})
    submitted = [await web.submit(kind.ask, Lookup(), to="api") for _ in range(2)]
    await asyncio.wait_for(asyncio.gather(*(each.result() for each in submitted)), 5)
    assert len(service.starts) == 3
