"""An entity's retry finds its session without the messages of the failed attempt."""

from __future__ import annotations

import asyncio

import pytest

from agentbus import Message, on, rpc
from agentbus.conversations import Model
from agentbus.conversations._chat_types import Said
from agentbus.conversations.sessions import read_session
from agentbus.entities import Entity
from agentbus.testing import Simulation


class Complaint(Message, package="attempts"):
    customer: str


class Credits(Message, package="attempts"):
    customer: str
    count: int


async def sensible(messages, tools):
    """Credit each customer once."""
    question = next(each["content"] for each in reversed(messages) if each["role"] == "user")
    if any(each["content"] == f"credited {question}" for each in messages):
        yield "done"
    else:
        yield {"name": "credit", "arguments": {}}


@pytest.mark.parametrize("fault", ["error", "crash", "stop"])
def test_retry_removes_only_the_messages_of_its_failed_attempt(fault):
    failing = {"bert"}

    class Customers(Entity):
        state = Credits
        model = Model(sensible)

        @on(Complaint, key="customer")
        async def greet(self, complaint, ctx):
            async with ctx.session(ctx.key) as own:
                await own.add(Said("user", "greeted"))

        @on(Complaint, key="customer")
        async def complain(self, complaint, ctx):
            async def credit() -> str:
                """Credit the account."""
                ctx.state.count += 1
                return f"credited {ctx.key}"

            async with ctx.session("shared") as shared:
                await self.model.ask(shared, ctx.key, tools=[credit])
            async with ctx.session(ctx.key) as own:
                await own.add(Said("user", "answered"))
            if ctx.key in failing:
                failing.clear()
                await asyncio.sleep(4)
                raise ValueError("a bug")

        @rpc(Credits, Credits, key="customer")
        async def read(self, request, ctx):
            return ctx.state

    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("shop", agents=[Customers()], drain_s=0.1)
        for customer in ("anna", "bert", "cleo"):
            await web.publish(Complaint(customer=customer), durable=True)
            await sim.sleep(1)
        if fault == "crash":
            sim.crash("shop")
        if fault != "error":
            await sim.restart("shop")
        await sim.sleep(40)
        assert (await web.request(Credits(customer="bert"), Credits, to="customers")).count == 1
        results = [each.text for each in await read_session(web, "customers", "shared") if each.role == "tool"]
        assert results == ["credited anna", "credited cleo", "credited bert"]
        assert sorted(each.text for each in await read_session(web, "customers", "bert")) == ["answered", "greeted"]

    Simulation(1).run(scenario)
