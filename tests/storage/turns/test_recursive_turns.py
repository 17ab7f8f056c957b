"""Turns that wait for other turns do not keep those turns from starting."""

import asyncio

import pytest

from agentbus import Agent, Message, cooperative, rpc
from agentbus._turns import _recursive_turns
from harness.realm_servers import World
from tests.entities.journal import simulated


class Route(Message, package="recursive"):
    agents: str = ""  # Each letter is the name of the next agent.
    visits: int = 0


async def by_request(sender, agents):
    return (await sender.request(Route(agents=agents[1:]), Route, to=agents[0], timeout_s=100)).visits


async def by_stream(sender, agents):
    async with sender.stream(Route(agents=agents[1:]), Route, to=agents[0]) as parts:
        return sum([part.visits async for part in parts])


async def by_follow(sender, agents):
    async with sender.stream(Route(agents=agents[1:]), Route, to=agents[0]) as parts:
        await asyncio.sleep(0.1)
    async with sender.follow(parts.id, Route) as rest:
        return sum([part.visits async for part in rest])


class Courier(Agent):
    def __init__(self, ask=by_request, work_s=0.2):
        self.ask = ask
        self.work_s = work_s
        self.runs = 0

    @rpc(Route, Route, durable=True, concurrency=2)
    async def visit(self, route, ctx):
        self.runs += 1
        await ctx.step("work", asyncio.sleep, self.work_s)
        return Route(visits=1 + (await ctx.step("ask", self.ask, ctx, route.agents) if route.agents else 0))


def send(node, routes):
    return asyncio.gather(*(by_request(node, route) for route in routes))


@pytest.mark.slow
@pytest.mark.parametrize("ask", [by_request, by_stream, by_follow])
@pytest.mark.parametrize("routes", [["aaa"], ["aba"], ["abca"], ["ab", "ba"]], ids=" ".join)
@simulated
async def test_cycle_of_methods_finishes_without_a_replay(sim, ask, routes):
    agents = {name: Courier(ask) for name in "abc"}
    routes = routes * 3
    assert await send(await sim.node("host", agents=agents), routes) == [len(route) for route in routes]
    assert sum(agent.runs for agent in agents.values()) == len("".join(routes))


class Trip(Message, package="recursive"):
    agents: str = ""
    hops: int = 0  # the number of further handlers before the next turn


class Middleman(Agent):
    @cooperative(Trip, Route, concurrency=64)
    async def perform(self, trip, ctx):
        if trip.hops:
            return await ctx.request(Trip(agents=trip.agents, hops=trip.hops - 1), Route, to=ctx.me, timeout_s=100)
        return Route(visits=await by_request(ctx, trip.agents))

    @perform.cost
    def cost(self, trip):
        return 1.0


@pytest.mark.parametrize(("is_job", "hops", "route"), [(False, 0, "aaa"), (True, 0, "aba"), (True, 1, "aa")])
@simulated
async def test_cycle_through_handlers_that_are_not_durable_finishes(sim, is_job, hops, route):
    async def ask(ctx, agents):
        trip = Trip(agents=agents, hops=hops)
        if is_job:
            return (await ctx.delegate(trip, Route, deadline_s=100)).visits
        return (await ctx.request(trip, Route, to="middleman", timeout_s=100)).visits

    await sim.node("between", agents=[Middleman()])
    host = await sim.node("host", agents={name: Courier(ask) for name in "ab"})
    assert await asyncio.wait_for(send(host, [route] * 3), 20) == [len(route)] * 3


@pytest.mark.slow
@simulated
async def test_cycle_finishes_on_several_hosts_after_a_crash(sim):
    for number, name in enumerate("aabbb"):
        await sim.node(f"host-{number}", agents={name: Courier()})
    replies = send(await sim.node("web"), ["aba"] * 8)
    await sim.sleep(1.5)
    sim.crash("host-0")
    assert await replies == [3] * 8


@simulated
async def test_concurrency_limits_the_turns_that_are_on_no_cycle(sim):
    caller = Courier()
    node = await sim.node("host", agents={"a": caller, "b": Courier(work_s=10)})
    await send(node, ["aa"] * 4)  # The extra slots of these turns must end with them.
    caller.runs = 0
    replies = send(node, ["ab"] * 4)
    await sim.sleep(9)
    assert caller.runs == 2
    assert await replies == [2] * 4


@simulated
async def test_extra_slots_have_a_limit(sim, monkeypatch):
    monkeypatch.setattr(_recursive_turns, "MAX_EXTRA_SLOTS", 3)
    courier = Courier()
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(send(await sim.node("host", agents={"a": courier}), ["aa"] * 8), 10)
    assert courier.runs == 5
    assert sum("too many turns wait" in entry["event"] for entry in sim.logs) == 1


@pytest.mark.slow
async def test_cycles_finish_in_a_realm_with_identities(tmp_path):
    world = World(tmp_path)
    world.start()
    try:
        async with (
            world.enroller(),
            world.node("one", {"a": Courier(work_s=0)}, names=("a",)) as node,
            world.node("two", {"b": Courier(work_s=0)}, names=("b",)),
        ):
            assert await send(node, ["aaa", "aba"] * 4) == [3] * 8
    finally:
        world.stop()
