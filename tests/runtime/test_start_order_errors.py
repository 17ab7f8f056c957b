"""A start that fails because of the order of ``agents=`` says so in its error."""

import asyncio
from contextlib import suppress

import pytest

from agentbus import Agent, Context, Node, on_start, rpc
from agentbus.errors import AgentStopped, NoResponders
from agentbus.testing import Simulation
from examples.climate.v1.climate_pb2 import Reading, TargetReply, TargetRequest


class Settings(Agent):
    @rpc(TargetRequest, TargetReply)
    async def target(self, request: TargetRequest, ctx: Context) -> TargetReply:
        return TargetReply()


class Relay(Agent):
    @rpc(Reading, TargetReply)
    async def forward(self, request: Reading, ctx: Context) -> TargetReply:
        return await by_name(ctx)


class Heater(Agent):
    def __init__(self, load) -> None:
        self.load = load

    @on_start
    async def begin(self, ctx: Context) -> None:
        await self.load(ctx)


async def by_name(ctx):
    return await ctx.request(TargetRequest(), TargetReply, to="settings")


async def by_type(ctx):
    await ctx.request(TargetRequest(), TargetReply)


async def through_another_agent(ctx):
    await ctx.request(Reading(), TargetReply, to="relay")


async def in_a_task_group(ctx):
    async with asyncio.TaskGroup() as group:
        group.create_task(by_name(ctx))


async def optionally(ctx):
    with suppress(NoResponders):
        await by_name(ctx)


async def from_an_unknown_agent(ctx):
    await ctx.request(TargetRequest(), TargetReply, to="weather")


async def with_a_bug(ctx):
    await optionally(ctx)
    raise KeyError("celsius")


def start_error(load) -> str:
    async def scenario(sim: Simulation) -> str:
        agents = {"lamp": Heater(optionally), "relay": Relay(), "heater": Heater(load), "settings": Settings()}
        with pytest.raises(AgentStopped) as raised:
            await sim.node("house", agents=agents)
        return str(raised.value)

    return Simulation(1).run(scenario)


@pytest.mark.parametrize("load", [by_name, by_type, through_another_agent, in_a_task_group])
def test_the_error_names_the_agent_that_must_come_first(load) -> None:
    assert start_error(load).endswith("so list 'settings' before 'heater'.")


async def test_the_error_gives_no_other_remedy() -> None:
    node = Node("memory://start-order", agents={"heater": Heater(by_name), "settings": Settings()})
    with pytest.raises(AgentStopped, match="list 'settings' before 'heater'") as raised:
        await node.start()
    assert "event loop" not in str(raised.value)


@pytest.mark.parametrize("load", [from_an_unknown_agent, with_a_bug])
def test_other_errors_do_not_blame_the_order(load) -> None:
    assert "agents=" not in start_error(load)
