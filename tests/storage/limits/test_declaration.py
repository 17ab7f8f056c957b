"""Which handlers and agents share a limit, and the errors for a limit that cannot work."""

import asyncio
import re
import subprocess
import sys
from functools import partial

import pytest

from agentbus import Agent, HandlerFailed, on, rpc
from agentbus.errors import Closed, ConfigurationError, DefinitionError
from agentbus.middleware import limit, retry, trace
from tests.entities.journal import simulated

from .fleet import Lookup, Service, ask, handlers, start, turns


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({}, "limit() has no condition"),
        ({"rate": 0}, "rate=0 is invalid"),
        ({"rate": "10"}, "rate='10' is invalid"),
        ({"tenant_rate": float("nan")}, "tenant_rate=nan is invalid"),
        ({"rate": 1, "period_s": None}, "period_s=None is invalid"),
        ({"rate": True}, "rate=True is invalid"),
        ({"tenant_rate": 1, "period_s": True}, "period_s=True is invalid"),
        ({"running": 2, "period_s": 60}, "period of a rate, but there is none"),
        ({"tenant_running": 2, "period_s": 60}, "period of a rate, but there is none"),
        ({"running": 2.0}, "running=2.0 is invalid"),
        ({"tenant_running": True}, "tenant_running=True is invalid"),
        ({"rate": 10, "burst": 20}, "write limit(20, period_s=2)"),
    ],
)
def test_invalid_arguments_are_refused(arguments, text):
    with pytest.raises(ConfigurationError, match=re.escape(text)):
        limit(**arguments)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"middleware": (limit,)}, "write limit(...)"),
        ({"middleware": (trace(), retry)}, "write retry(...)"),
        ({"priority": lambda: 1}, "priority= is called with the message, but the function takes ()"),
        ({"tenant": lambda self, lookup: ""}, "the function takes (self, lookup)"),
        ({"key": lambda: 1, "durable": False}, "key= is called with the message"),
    ],
)
def test_invalid_options_of_a_method_are_refused(options, text):
    async def method(self, lookup, ctx):
        return lookup

    with pytest.raises(DefinitionError, match=re.escape(text)):
        rpc(Lookup, Lookup, **{"durable": True} | options)(method)


@pytest.mark.parametrize("option", ["priority", "tenant"])
def test_an_event_handler_is_told_where_a_rank_belongs(option):
    with pytest.raises(DefinitionError, match=re.escape(f"Pass {option}= to @rpc(..., durable=True)")):
        on(Lookup, durable="lookups", **{option: option})


@pytest.mark.parametrize("place", ["method", "node", "other middleware"])
@simulated
async def test_an_unnamed_limit_belongs_to_each_handler(sim, place):
    service, unnamed = Service(), limit(1, period_s=10)
    middleware = {"method": (unnamed,), "node": (), "other middleware": (partial(unnamed),)}[place]

    class Api(Agent):
        @rpc(Lookup, Lookup, middleware=middleware)
        async def größe(self, lookup, ctx):  # noqa: PLC2401 - The name becomes part of a key.
            await service.call(lookup, ctx)
            return lookup

    agents = {"api": Api(), "other": Api()}
    node = await sim.node("a", agents=agents, middleware=(unnamed,) if place == "node" else ())
    for name in "api", "other", "api":
        await node.request(Lookup(), Lookup, to=name, timeout_s=60)
    assert [round(each) for each in service.starts] == [0, 0, 10]


@simulated
async def test_the_constructor_can_set_a_limit(sim):
    service = Service()

    class Api(Agent):
        def __init__(self):
            self.api = limit(1, period_s=2)

        @rpc(Lookup, Lookup)
        async def ask(self, lookup, ctx):
            await ctx.step("call", service.call, lookup, ctx, limit=self.api)
            return lookup

    web = await start(sim, Api)
    await asyncio.gather(*(ask(web) for _ in range(6)))
    assert service.peak(2) == 1


def test_two_classes_cannot_share_a_limit():
    class First(Agent):
        api = limit(1)

    with pytest.raises(DefinitionError, match="a limit covers the copies of only one agent name"):

        class Second(Agent):
            api = First.api


@simulated
async def test_two_agent_names_cannot_share_a_limit(sim):
    kind = handlers(Service(), limit(1))

    class Borrower(Agent):
        @rpc(Lookup, Lookup, middleware=(kind.api,))
        async def ask(self, lookup, ctx):
            return lookup

    node = await sim.node("a", agents={"api": kind()})
    for agent in kind(), Borrower():
        with pytest.raises(DefinitionError, match="only one agent name"):
            await node.add(agent, name="other")
    await node.remove("api")
    await node.add(kind(), name="other")


@pytest.mark.parametrize(
    ("wrong", "text"),
    [(limit(1), "is not an attribute of the agent"), (10, "limit=10 is not a limit"), (None, "could wait for itself")],
)
@simulated
async def test_a_step_refuses_a_limit_that_cannot_work(sim, wrong, text):
    async def body(agent, lookup, ctx):
        await ctx.step("call", list, limit=wrong or agent.api)

    with pytest.raises(HandlerFailed, match=text):
        await ask(await start(sim, turns(body, limit(running=5), as_middleware=True), "a"))


@simulated
async def test_a_task_that_outlives_its_agent_stops_waiting(sim):
    tasks = []

    class Api(Agent):
        api = limit(1, period_s=100)

        @rpc(Lookup, Lookup, middleware=(api,))
        async def ask(self, lookup, ctx):
            tasks.append(asyncio.create_task(ctx.step("late", list, limit=self.api)))
            return lookup

    node = await sim.node("a", agents={"api": Api()})
    await node.request(Lookup(), Lookup, to="api", timeout_s=60)
    await node.remove("api")
    with pytest.raises(Closed, match="the agent has stopped"):
        await tasks[0]


@pytest.mark.slow
def test_a_program_without_limits_imports_none_of_their_code():
    program = """
import asyncio, sys
from google.protobuf.wrappers_pb2 import StringValue
from agentbus import Agent, Node, rpc
from agentbus.middleware import retry

class Echo(Agent):
    @rpc(StringValue, StringValue, durable=True, middleware=(retry(),))
    async def echo(self, text, ctx):
        return text

async def main():
    async with Node("memory://", agents=[Echo()]) as node:
        await node.request(StringValue(), StringValue)

asyncio.run(main())
print([name for name in sys.modules if "_turns._limits" in name or "limits_pb2" in name])
"""
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout == "[]\n"
