"""A slot covers the threads of its call, and work never waits for a slot of its own caller."""

import asyncio
import threading
from contextlib import suppress

import pytest
import uvloop

from agentbus import Agent, AgentBusError, HandlerFailed, Message, Node, cooperative, rpc
from agentbus.middleware import deadline, limit
from tests.entities.journal import simulated

from .fleet import Lookup, Service, ask, start, turns


class Detail(Message, package="tests.limits"):
    text: str = ""


@pytest.mark.parametrize("is_durable", [False, True])
@pytest.mark.parametrize("place", ["middleware", "step"])
@simulated
async def test_a_slot_is_held_until_an_abandoned_thread_has_ended(sim, place, is_durable):
    starts = []

    class Api(Agent):
        api = limit(running=1)
        work_limit = 4

        @rpc(Lookup, Lookup, durable=is_durable, concurrency=4, middleware=(api,) if place == "middleware" else ())
        async def ask(self, lookup, ctx):
            async def call():
                starts.append(round(ctx.now()))
                with suppress(TimeoutError):
                    await asyncio.wait_for(ctx.work(list, takes_s=20), 1)

            await ctx.step("call", call, limit=self.api if place == "step" else None)
            return lookup

    web = await start(sim, Api, "ab")
    await asyncio.gather(*(ask(web) for _ in range(3)))
    assert starts == [0, 20, 40]


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_a_real_thread_keeps_the_slot_of_its_cancelled_handler(new_loop):
    may_end = threading.Event()

    class Api(Agent):
        api = limit(running=1)

        @rpc(Lookup, Lookup, middleware=(api, deadline(0.05)))
        async def ask(self, lookup, ctx):
            if lookup.text:
                await ctx.work(may_end.wait)
            return lookup

    async def scenario():
        async with Node("memory://") as node:
            await node.add(Api(), name="api")
            try:
                with pytest.raises(AgentBusError):
                    await ask(node, "block")
                assert node.statistics().agents["api"].limits["api"].running == 1
            finally:
                may_end.set()
            await ask(node, timeout_s=60)

    asyncio.run(scenario(), loop_factory=new_loop)


class Relay(Agent):
    @rpc(Detail, Detail, concurrency=8)
    async def relay(self, detail, ctx):
        return await ctx.request(detail, Detail, to="api")


def family(call, *, is_durable=True, place="middleware", terms=None):
    """An agent whose method `ask` holds a permit while it awaits `call(agent, ctx)`."""

    class Api(Agent):
        api = limit(**terms or {"running": 2})

        @rpc(Lookup, Lookup, durable=is_durable, concurrency=8, middleware=(api,))
        async def ask(self, lookup, ctx):
            await call(self, ctx)
            return lookup

        @rpc(Detail, Detail, durable=is_durable, concurrency=8, middleware=(api,) if place == "middleware" else ())
        async def child(self, detail, ctx):
            await ctx.step("call", list, limit=self.api if place == "step" else None)
            return detail

    return Api


@pytest.mark.parametrize("is_durable", [False, True])
@pytest.mark.parametrize("place", ["middleware", "step"])
@pytest.mark.parametrize("to", ["api", "relay"])
@simulated
async def test_a_request_cannot_wait_for_a_slot_of_its_caller(sim, to, place, is_durable):
    kind = family(lambda _, ctx: ctx.request(Detail(), Detail, to=to), is_durable=is_durable, place=place)
    web = await start(sim, kind, "ab")
    await web.add(Relay(), name="relay")
    for request in [ask(web, timeout_s=20) for _ in range(4)]:
        with pytest.raises(HandlerFailed, match=r"the limit 'api' of 'api' .* caller holds one of its slots"):
            await request


@simulated
async def test_a_durable_relay_passes_on_the_slots_of_its_caller(sim):
    async def relay(agent, lookup, ctx):
        await ctx.request(Detail(), Detail, to="api")

    web = await start(sim, family(lambda _, ctx: ctx.request(Lookup(), Lookup, to="relay")), "a")
    await web.add(turns(relay, None)(), name="relay")
    with pytest.raises(HandlerFailed, match="caller holds one of its slots"):
        await ask(web, timeout_s=20)


@simulated
async def test_a_job_passes_on_the_slots_of_its_buyer(sim):
    class Bidder(Agent):
        @cooperative(Detail, Detail)
        async def relay(self, detail, ctx):
            return await ctx.request(detail, Detail, to="api")

        @relay.cost
        def cost(self, detail):
            return 1.0

    web = await start(sim, family(lambda _, ctx: ctx.delegate(Detail(), Detail, deadline_s=10), is_durable=False), "a")
    await sim.node("b", agents={"bidder": Bidder()})
    with pytest.raises(AgentBusError, match="caller holds one of its slots"):
        await ask(web)


@simulated
async def test_a_request_may_share_a_mere_rate_with_its_caller(sim):
    web = await start(sim, family(lambda _, ctx: ctx.request(Detail(), Detail, to="api"), terms={"rate": 1}), "a")
    await ask(web)
    assert round(sim.now()) == 1


@simulated
async def test_a_turn_frees_its_slot_for_a_turn_that_it_has_submitted(sim):
    service = Service()

    async def call(agent, ctx):
        child = await ctx.submit(type(agent).child, Detail(), to="api")
        await child.result()
        await ctx.step("call", lambda: service.call(Lookup(seconds=1), ctx))

    web = await start(sim, family(call), "ab")
    await asyncio.gather(*(ask(web, timeout_s=30) for _ in range(6)))
    assert (len(service.finished), service.most_running) == (6, 2)


async def await_child(agent, ctx):
    await (await ctx.submit(type(agent).child, Detail(), to="api")).result()


async def follow_child(agent, ctx):
    child = await ctx.submit(type(agent).child, Detail(), to="api")
    async with child.follow() as answer:
        assert [part async for part in answer] == [Detail()]


async def follow_child_by_id(agent, ctx):
    await ctx.submit(type(agent).child, Detail(), to="api", id="child")
    await asyncio.sleep(1)
    async with ctx.follow("child", Detail) as answer:
        assert [part async for part in answer] == [Detail()]


def parent(wait, *, is_durable, place):
    """An agent whose method `ask` holds a slot while it waits for a turn that needs the limit `api`."""

    class Api(Agent):
        api = limit(running=1)
        own = {"middleware": (api,), "unnamed": (limit(running=1),)}.get(place, ())

        @rpc(Lookup, Lookup, durable=is_durable, middleware=own)
        async def ask(self, lookup, ctx):
            if place == "step":
                await ctx.step("wait", wait, self, ctx, limit=self.api)
            else:
                await wait(self, ctx)
            return lookup

        @rpc(Detail, Detail, durable=True)
        async def child(self, detail, ctx):
            await ctx.step("call", list, limit=self.api)
            return detail

    return Api


@pytest.mark.parametrize(
    ("wait", "is_durable", "place"),
    [
        (await_child, True, "step"),
        (await_child, False, "step"),
        (await_child, False, "middleware"),
        (await_child, False, "unnamed"),
        (follow_child, True, "middleware"),
        (follow_child_by_id, True, "step"),
    ],
)
@simulated
async def test_work_with_a_slot_cannot_wait_for_a_submitted_turn_of_its_agent(sim, wait, is_durable, place):
    web = await start(sim, parent(wait, is_durable=is_durable, place=place), "ab")
    with pytest.raises(HandlerFailed, match=r"slot of the limit '(api|ask)' of 'api' waits for a submitted turn"):
        await ask(web, timeout_s=30)


class Other(Agent):
    """Its turn needs the limit `api`."""

    @rpc(Detail, Detail, durable=True)
    async def work(self, detail, ctx):
        return await ctx.request(detail, Detail, to="api", timeout_s=60)


@pytest.mark.parametrize(("is_durable", "place"), [(True, "step"), (False, "middleware")])
@simulated
async def test_work_with_a_slot_cannot_wait_for_a_submitted_turn_of_another_agent(sim, is_durable, place):
    async def wait(agent, ctx):
        await (await ctx.submit(Other.work, Detail(), to="other")).result()

    web = await start(sim, parent(wait, is_durable=is_durable, place=place), "a")
    await web.add(Other(), name="other")
    with pytest.raises(HandlerFailed, match="slot of the limit 'api' of 'api' waits for a submitted turn"):
        await ask(web, timeout_s=30)


@simulated
async def test_work_with_a_slot_may_submit_a_turn_that_needs_the_slot(sim):
    def submit(agent, ctx):
        return ctx.submit(Other.work, Detail(), to="other", id="later")

    web = await start(sim, parent(submit, is_durable=False, place="middleware"), "a")
    await web.add(Other(), name="other")
    await ask(web, timeout_s=30)
    assert await web.turn(Other.work, to="other", id="later").result() == Detail()


@simulated
async def test_a_slot_is_freed_at_the_deadline_of_a_request_whose_turn_waits_for_a_submitted_turn(sim):
    async def relay(agent, lookup, ctx):
        await (await ctx.submit(Other.work, Detail(), to="other")).result()

    def wait(agent, ctx):
        return ctx.request(Lookup(), Lookup, to="relay")

    web = await start(sim, parent(wait, is_durable=True, place="step"), "a")
    await web.add(turns(relay, None)(), name="relay")
    await web.add(Other(), name="other")
    assert await ask(web, "done", timeout_s=900) == Lookup(text="done")


@simulated
async def test_a_turn_also_frees_its_slot_if_it_awaits_a_submitted_turn_within_a_step(sim):
    web = await start(
        sim, family(lambda agent, ctx: ctx.step("wait", await_child, agent, ctx), terms={"running": 1}), "a"
    )
    assert await ask(web, "done", timeout_s=30) == Lookup(text="done")
