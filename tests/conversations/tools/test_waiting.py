"""An approval behind other agents reaches the user, and stops the clock of each tool on the way."""

from __future__ import annotations

import asyncio

import pytest

from agentbus import Agent, Context, Message, rpc
from agentbus.conversations import Ask, Model, Part, tool
from tests.security.approvals.world import say, waiting

from .test_approvals import desk
from .world import simulated


class Text(Message, package="tests.tools"):
    text: str


class Payment(Message, package="tests.tools"):
    cents: int = 0


def use_the_tool(messages, tools):
    if messages[-1]["role"] == "tool":
        return messages[-1]["content"]
    return {"name": tools[0]["function"]["name"], "arguments": {"how": messages[-1]["content"]}}


async def talk(ctx, text, tools):
    async with ctx.session("") as session:
        async for part in Model(use_the_tool).talk(session, text, tools=tools):
            yield part


class Billing(Agent):
    """Pays, in each of the ways in which an agent can wait for a person."""

    @tool(approval="refunds")
    async def refund(self, how: str) -> str:
        """Pays money back."""
        return "refunded"

    @rpc(Ask, Part)
    async def chat(self, ask: Ask, ctx: Context):
        async for part in talk(ctx, ask.text, [self.refund]):
            yield part

    @rpc(Part, Part, durable=True)
    async def durable_chat(self, ask: Part, ctx: Context):
        async for part in talk(ctx, ask.text, [self.refund]):
            yield part

    @rpc(Text, Text)
    async def whole(self, ask: Text, ctx: Context) -> Text:
        return Text(text="".join([part.text async for part in talk(ctx, ask.text, [self.refund])]))

    @rpc(Payment, Text, approval="refunds")
    async def pay(self, payment: Payment, ctx: Context) -> Text:
        return Text(text="refunded")


class Service(Agent):
    """Has a tool that asks for a refund, and needs no approval itself."""

    @tool(timeout_s=3)
    async def ask_billing(self, how: str, ctx: Context) -> str:
        """Asks the specialist for bills."""
        how, _, pause_s = how.partition(" then ")
        await asyncio.sleep(2.0)
        text = await self._ask(how, ctx)
        await asyncio.sleep(float(pause_s or 0.5))
        return text

    async def _ask(self, how, ctx):
        match how:
            case "stream" | "durable":
                ask = Ask(text=how) if how == "stream" else Part(text=how)
                async with ctx.stream(ask, Part, to="billing") as answer:
                    return "".join([part.text async for part in answer])
            case "whole":
                return (await ctx.request(Text(text=how), Text, to="billing", timeout_s=600)).text
            case "rpc":
                return (await ctx.request(Payment(), Text, to="billing")).text
            case "inner":
                return "".join([part.text async for part in talk(ctx, how, [Billing().refund])])
            case _:
                return f"{await self._ask('stream', ctx)} and {await self._ask('rpc', ctx)}"


class Assistant(Agent):
    def __init__(self, remote):
        self.remote = remote

    @rpc(Ask, Part)
    async def chat(self, ask: Ask, ctx: Context):
        async for part in talk(ctx, ask.text, ctx.tools("specialist") if self.remote else [Service().ask_billing]):
            yield part


def outcome(how, *, remote, questions=1, approve=True):
    """The user's answer, after a person has taken 100 s for each question."""

    async def scenario(sim):
        await sim.node("front", agents=[Assistant(remote)])
        await sim.node("back", agents=[Service(), Billing(), desk()])
        client = await sim.node("client")
        async with client.stream(Ask(text=how), Part, to="assistant") as answer:
            for _ in range(questions):
                while not (part := await anext(answer)).waits_for:
                    assert not part.text
                assert part.waits_for == "refunds"
                await sim.sleep(100.0)
                ((where, call),) = await waiting(client)
                await say(client, where, call, approved=approve)
            rest = [part async for part in answer]
        assert not any(part.waits_for for part in rest)
        return "".join(part.text for part in rest)

    return simulated(scenario)


@pytest.mark.sampled
@pytest.mark.parametrize("remote", [False, True])
@pytest.mark.parametrize("how", ["stream", "durable", "whole", "rpc"])
def test_an_approval_behind_a_tool_is_reported_once_and_takes_none_of_its_time(how, remote):
    assert outcome(how, remote=remote) == "refunded"


def test_an_approval_in_a_conversation_within_a_tool_is_reported():
    assert outcome("inner", remote=True) == "refunded"


@pytest.mark.parametrize("remote", [False, True])
def test_each_of_two_approvals_is_reported(remote):
    assert outcome("twice", remote=remote, questions=2) == "refunded and refunded"


@pytest.mark.sampled(2)
@pytest.mark.parametrize("approve", [False, True])
@pytest.mark.parametrize("how", ["stream", "durable", "whole"])
def test_the_clock_of_a_tool_goes_on_with_the_time_that_was_left(how, approve):
    assert "gave no result within 3 s" in outcome(f"{how} then 1.5", remote=False, approve=approve)
