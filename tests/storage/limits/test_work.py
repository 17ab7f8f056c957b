"""How handlers, steps and turns wait for a limit."""

import asyncio

import pytest

from agentbus import Agent, HandlerFailed, Refused, on, rpc
from agentbus.entities import Entity
from agentbus.middleware import deadline, limit
from tests.entities.journal import simulated

from .fleet import Lookup, Service, Throttled, ask, handlers, keeper_of, publish, start, turns


def limited_step(service):
    async def body(agent, lookup, ctx):
        await ctx.step("call", lambda: service.call(lookup, ctx), limit=agent.api)

    return body


def plain_step(service):
    async def body(agent, lookup, ctx):
        await ctx.step("call", lambda: service.call(lookup, ctx))

    return body


def limited_turns(service, place, declared, **options):
    body = limited_step(service) if place == "step" else plain_step(service)
    return turns(body, declared, as_middleware=place == "middleware", **options)


PLACES = pytest.mark.parametrize("place", ["step", "middleware"])


def waiting(*nodes):
    return sum(node.statistics().agents["api"].limits["api"].waiting for node in nodes)


@simulated
async def test_a_planned_stop_returns_the_waiting_work_at_once(sim):
    service = Service()
    web = await start(sim, handlers(service, limit(2)), "ab")
    requests = [ask(web, "live") for _ in range(16)]
    await publish(web, 16)
    await sim.sleep(1)
    await sim.stop("a")
    assert sim.now() < 2
    await asyncio.gather(*requests)
    await sim.until(lambda: len(service.finished) == 32, timeout_s=16)
    assert (service.peak(), len(service.starts)) == (2, 32)


@simulated
async def test_the_keys_of_an_entity_share_a_limit_and_keep_their_order(sim):
    service = Service()

    class Api(Entity):
        state = Lookup

        @on(Lookup, key="tenant", middleware=(limit(2),))
        async def hear(self, lookup, ctx):
            await service.call(lookup, ctx)

    web = await start(sim, Api, "ab")
    for number in range(24):
        await web.publish(Lookup(tenant=str(number % 6), text=f"{number % 6} {number:02}"), durable=True)
    await sim.until(lambda: len(service.starts) == 24)
    assert service.peak() == 2
    assert sorted(service.texts, key=lambda text: text[0]) == sorted(service.texts)


@PLACES
@simulated
async def test_waiting_turns_are_parked_and_run_once_in_order(sim, place):
    service = Service()
    node = await sim.node("a", agents={"api": limited_turns(service, place, limit(1), concurrency=4)()})
    requests = [await sim.sleep(0.01) or ask(node, f"{number:02}") for number in range(20)]
    await sim.sleep(8.5)
    assert waiting(node) == 11
    await asyncio.gather(*requests)
    assert service.peak() == 1
    assert len(service.starts) == 20
    assert service.starts[-1] < 19.5
    assert waiting(node) == 0


@PLACES
@pytest.mark.parametrize("fault", ["crash", "stop"])
@simulated
async def test_parked_turns_keep_their_places_without_their_process(sim, place, fault):
    service = Service()
    kind = limited_turns(service, place, limit(1, period_s=5), concurrency=1)
    web = await start(sim, kind, "a")
    for number in range(6):
        await web.submit(kind.ask, Lookup(text=str(number)), to="api", id=str(number))
    await sim.sleep(4)
    await (getattr(sim, fault)("a") or asyncio.sleep(0))
    await sim.node("b", agents={"api": kind()})
    await sim.until(lambda: len(service.starts) == 6, timeout_s=25)
    assert service.texts == list("012345")
    assert service.peak(5) == 1


@pytest.mark.parametrize("fault", ["crash", "stop"])
@pytest.mark.parametrize("concurrency", [2, 32])
@simulated
async def test_a_new_keeper_keeps_the_order_of_the_steps_of_all_copies(sim, fault, concurrency):
    service = Service()
    kind = limited_turns(service, "step", limit(1), concurrency=concurrency)
    web = await start(sim, kind)
    for number in range(45):
        await web.submit(kind.ask, Lookup(text=str(number)), to="api", id=str(number))
        await sim.sleep(0.02)
    await sim.sleep(3)
    await (getattr(sim, fault)(await keeper_of(web)) or asyncio.sleep(0))
    await sim.until(lambda: len(set(service.texts)) == 45, timeout_s=90)
    order = list(dict.fromkeys(map(int, service.texts)))
    assert max(sum(earlier > number for earlier in order[:index]) for index, number in enumerate(order)) <= 10


@simulated
async def test_parked_turns_continue_after_a_release_has_removed_their_limit(sim):
    service = Service()
    web = await start(sim, kind := limited_turns(service, "middleware", limit(1, period_s=3600), concurrency=1), "a")
    for number in range(3):
        await web.submit(kind.ask, Lookup(), to="api", id=str(number))
    await sim.sleep(5)
    await sim.stop("a")
    await sim.node("b", agents={"api": turns(plain_step(service), None)()})
    await sim.until(lambda: len(service.starts) == 3, timeout_s=5)


@PLACES
@simulated
async def test_a_replay_takes_no_permit(sim, place):
    service = Service()
    call = limited_step(service) if place == "step" else plain_step(service)

    async def body(agent, lookup, ctx):
        await call(agent, lookup, ctx)
        await ctx.sleep(120)

    await ask(await start(sim, turns(body, limit(1, period_s=1000), as_middleware=place == "middleware"), "a"))
    assert (len(service.starts), round(sim.now())) == (1, 120)


@simulated
async def test_each_attempt_of_a_step_takes_a_permit_and_retry_after_pauses_the_others(sim):
    service = Service()
    service.errors += [Throttled(30), ConnectionRefusedError()]
    web = await start(sim, limited_turns(service, "step", limit(1, period_s=5)), "a")
    await asyncio.gather(ask(web), ask(web))
    assert [round(each) for each in service.starts] == [0, 30, 35, 40]


@simulated
async def test_a_wait_is_no_attempt_of_a_step(sim):
    class Conflict(Exception):
        status_code = 409  # After an attempt with an unknown outcome, a step would wait this out.

    service = Service()
    web = await start(sim, limited_turns(service, "step", limit(1, period_s=10), concurrency=1), "a")
    await ask(web)
    service.errors.append(Conflict())
    with pytest.raises(HandlerFailed, match="Conflict"):
        await ask(web)


@simulated
async def test_a_wait_does_not_use_up_the_patience_of_a_step(sim):
    service = Service()

    async def body(agent, lookup, ctx):
        await ctx.step("call", lambda: service.call(lookup, ctx), limit=agent.api, patience_s=5)

    web = await start(sim, turns(body, limit(1, period_s=10)), "a")
    await ask(web)
    service.errors.append(ConnectionRefusedError())
    await ask(web)
    assert len(service.starts) == 3


@simulated
async def test_a_turn_that_waits_frees_its_slot(sim):
    service = Service()

    async def body(agent, lookup, ctx):
        await ctx.sleep(30)
        await plain_step(service)(agent, lookup, ctx)

    web = await start(sim, turns(body, limit(running=1), as_middleware=True), "ab")
    await asyncio.gather(*(ask(web, seconds=1) for _ in range(4)))
    assert service.most_running == 1
    assert sim.now() < 36


@simulated
async def test_a_turn_that_loses_its_slot_continues_later(sim):
    service = Service()
    web = await start(sim, kind := limited_turns(service, "step", limit(running=1)), "a")
    turn = await web.submit(kind.ask, Lookup(seconds=20), to="api", id="1")
    await sim.sleep(1)
    sim.freeze("a")
    await sim.sleep(9)
    assert not service.running
    sim.thaw("a")
    await turn.result()
    assert (len(service.starts), len(service.finished)) == (2, 1)


@simulated
async def test_turns_pass_two_slow_limits(sim):
    service = Service()

    class Api(Agent):
        api = limit(1, period_s=5.5)

        @rpc(Lookup, Lookup, durable=True, concurrency=1, middleware=(limit(1, period_s=12.1, running=1), deadline(1)))
        async def ask(self, lookup, ctx):
            await limited_step(service)(self, lookup, ctx)
            return lookup

        @on(Lookup, durable="rival", middleware=(api,))
        async def hear(self, lookup, ctx):
            await service.call(lookup, ctx)

    web = await start(sim, Api, "ab")
    await publish(web, 60)
    await asyncio.gather(*(ask(web, "turn", timeout_s=100) for _ in range(3)))
    assert (service.peak(5.5), service.texts.count("turn")) == (1, 3)


@simulated
async def test_parallel_steps_of_a_turn_wait_together(sim):
    service = Service()

    async def body(agent, lookup, ctx):
        await asyncio.gather(*(limited_step(service)(agent, Lookup(text=str(each)), ctx) for each in range(6)))

    await ask(await start(sim, turns(body, limit(1, period_s=2), concurrency=1), "a"))
    assert sorted(service.texts) == list("012345")
    assert (service.peak(2), round(sim.now())) == (1, 10)


@simulated
async def test_a_timeout_withdraws_a_waiting_step(sim):
    service = Service()

    async def body(agent, lookup, ctx):
        try:
            async with asyncio.timeout(2):
                await limited_step(service)(agent, lookup, ctx)
        except TimeoutError:
            await ctx.sleep(100)
            raise Refused("too late") from None

    web = await start(sim, turns(body, limit(1, period_s=10), concurrency=1), "a")
    await ask(web)
    with pytest.raises(Refused, match="too late"):
        await ask(web)
    assert len(service.starts) == 1


@pytest.mark.parametrize("fields", [{"priority": 5, "tenant": "bulk"}, {"tenant": "small"}])
@simulated
async def test_urgent_work_and_other_tenants_overtake_a_backlog(sim, fields):
    service = Service()

    async def body(agent, lookup, ctx):
        await limited_step(service)(agent, lookup, ctx)

    web = await start(sim, turns(body, limit(2), priority="priority", tenant="tenant", concurrency=8), "a")
    requests = [ask(web, tenant="bulk") for _ in range(30)]
    await sim.sleep(5)
    await ask(web, **fields)
    assert sim.now() <= 6.1
    await asyncio.gather(*requests)


@pytest.mark.parametrize("terms", [{"tenant_rate": 0.5}, {"tenant_running": 1}])
@simulated
async def test_each_tenant_has_its_own_share(sim, terms):
    service = Service()
    web = await start(sim, limited_turns(service, "step", limit(**terms), tenant="tenant"), "ab")
    await asyncio.gather(*(ask(web, name, tenant=name, seconds=2) for name in ("x", "é" * 40) for _ in range(4)))
    assert [round(each) for each in service.starts] == [0, 0, 2, 2, 4, 4, 6, 6]
    assert all(one != other for one, other in zip(service.texts[::2], service.texts[1::2], strict=True))
