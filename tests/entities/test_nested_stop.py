"""A draining copy answers the requests for which its running handlers wait, and starts nothing else."""

import asyncio

import pytest

from agentbus import Agent, Message, on, rpc
from agentbus.entities import Entity
from agentbus.testing import Simulation

pytestmark = pytest.mark.slow


class Outer(Message, package="nested_stop"):
    key: str = ""
    to: str = ""


class Inner(Message, package="nested_stop"):
    key: str = ""


class Relay(Agent):
    @rpc(Inner, Inner, concurrency=64)
    async def relay(self, inner, ctx):
        return await ctx.request(inner, Inner, to="left", timeout_s=30)


def entities(runs):
    class Lockers(Entity):
        state = Inner

        @rpc(Outer, Inner, key="key")
        async def outer(self, outer, ctx):
            runs.append((ctx.node, outer.key))
            await asyncio.sleep(0.5)
            return await ctx.request(Inner(key=f"{outer.key}x"), Inner, to=outer.to, timeout_s=30)

        @on(Outer, key="key", concurrency=8)
        async def event(self, outer, ctx):
            await self.outer(outer, ctx)

        @rpc(Inner, Inner, key="key")
        async def inner(self, inner, ctx):
            return inner

    return Lockers


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("route", "stopped"),
    [("own class", "a"), ("own class", "ac"), ("each other", "a"), ("relay", "a"), ("events", "a")],
)
def test_stop_finishes_the_handlers_that_call_other_keys(route, stopped):
    runs = []
    keys = [str(number) for number in range(60)] * 2
    names = ["left", "right"] if route == "each other" else ["left"]

    def send(web, key):
        if route == "events":
            return web.publish(Outer(key=key, to="left"), durable=True)
        order = names if int(key) % 2 else names[::-1]
        outer = Outer(key=key, to="relay" if route == "relay" else order[-1])
        return web.request(outer, Inner, to=order[0], timeout_s=30)

    async def scenario(sim):
        kind = entities(runs)
        web = await sim.node("web", agents=[Relay()])
        for node in f"{stopped}b":
            await sim.node(node, agents={name: kind() for name in names})
        await sim.sleep(3)
        sent = asyncio.gather(*(send(web, key) for key in keys))
        await sim.sleep(0.2)
        began_s, started = sim.now(), len(runs)
        await asyncio.gather(*map(sim.stop, stopped))
        assert sim.now() - began_s < 2
        await sent
        await sim.sleep(10)
        assert {node for node, _ in runs[started:]} == {"b"}
        assert sorted(key for _, key in runs) == sorted(keys)

    Simulation(seed=1, signed=route == "events").run(scenario)


class Added(Message, package="nested_stop"):
    key: str = ""


def next_release(kind, change):
    async def added(self, message, ctx):
        return message if change == "request" else None

    if change == "version":
        members = {"state_version": 2, "upgrade_state": lambda self, state, version: Inner.FromString(state)}
    else:
        members = {"added": (on(Added, key="key") if change == "event" else rpc(Added, Added, key="key"))(added)}
    return type("NextLockers", (kind,), members)


def call_other_keys(web, count, to):
    return asyncio.gather(
        *(web.request(Outer(key=str(key), to=to), Inner, to="left", timeout_s=3) for key in range(count))
    )


@pytest.mark.sampled(2)
@pytest.mark.parametrize("change", ["event", "request", "version"])
@pytest.mark.parametrize(("old", "count", "to"), [("a", 30, "left"), ("abc", 2, "left"), ("ab", 30, "relay")])
def test_release_finishes_the_handlers_that_call_other_keys(change, old, count, to):
    runs = []

    async def scenario(sim):
        kind = entities(runs)
        web = await sim.node("web", agents=[Relay()])
        for node in old:
            await sim.node(node, agents={"left": kind()})
        await sim.sleep(3)
        replies = call_other_keys(web, count, to)
        await sim.sleep(0.1)
        await sim.node("new", agents={"left": next_release(kind, change)()})
        if change == "request":
            await asyncio.gather(*(web.request(Added(key=key), Added, to="left") for key in "abcdefgh"))
        assert len(await replies) == len(runs) == count

    Simulation(seed=1, signed=to == "relay").run(scenario)


@pytest.mark.parametrize(("new", "to"), [("a", "left"), ("ab", "left"), ("abc", "relay")])
def test_rollback_finishes_the_handlers_that_call_other_keys(new, to):
    runs = []

    async def scenario(sim):
        kind = entities(runs)
        later = next_release(kind, "event")
        web = await sim.node("web", agents={"relay": Relay(), "left": kind()})
        for node in new:
            await sim.node(node, agents={"left": later()})
        await sim.sleep(3)
        replies = call_other_keys(web, 8, to)
        await sim.sleep(0.1)
        await asyncio.gather(*map(sim.stop, new))
        assert len(await replies) == len(runs) == 8

    Simulation(seed=1).run(scenario)


def test_draining_copy_does_not_skip_the_events_of_a_kept_type():
    async def scenario(sim):
        kind = entities([])
        later = next_release(kind, "event")
        old = await sim.node("old", agents={"left": kind()})
        await sim.node("canary", agents={"left": later()})
        await sim.stop("canary")
        await sim.sleep(3)
        replies = call_other_keys(old, 30, "left")
        await sim.sleep(0.1)
        starting = asyncio.ensure_future(sim.node("new", agents={"left": later()}))
        await sim.sleep(0.2)
        for key in "abcdefgh":
            await old.publish(Added(key=key), durable=True)
        await replies
        new = await starting
        await sim.sleep(3)
        assert new.cells["left"].workers["added"].counters.handled == 8

    Simulation(seed=1).run(scenario)
