"""What gateways need from the core: descriptions, other senders' names, traces, and the state of turns."""

from __future__ import annotations

import asyncio

import pytest

from agentbus import Agent, Context, Message, NoResponders, on_start, rpc
from agentbus.conversations import Ask, Part, tool
from agentbus.conversations.tools import CallTool, FindTools, ToolResult
from agentbus.errors import HandlerFailed, SubjectError, TurnCancelled
from agentbus.security import KeyPair
from agentbus.security.approvals import Approvals, WaitingReply, WaitingRequest
from agentbus.storage.turns import TurnNotFound
from agentbus.testing import Simulation

TRACE = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00"


class Seen(Message, package="support"):
    sender: str = ""
    origin: str = ""
    trace: str = ""


class Desk(Agent):
    """Answers questions."""

    @rpc(Seen, Seen)
    async def look(self, _: Seen, ctx: Context) -> Seen:
        """Reports the caller.

        It has two paragraphs.
        """
        return Seen(sender=ctx.sender, origin=ctx.origin, trace=ctx.trace)

    @rpc(Ask, Part, durable=True)
    async def chat(self, ask: Ask, ctx: Context):
        yield Part(text=ctx.trace if ask.text == "trace" else ctx.origin)
        if ask.text == "fail":
            raise ValueError("no")
        if ask.text == "wait":
            await asyncio.sleep(1000)

    @tool
    async def repeat(self, count: int) -> str:
        """Repeats a letter."""
        if count < 0:
            raise ValueError("negative")
        return "x" * count

    @tool(approval="spending")
    async def buy(self) -> str:
        """Buys something."""
        return "bought"

    @tool
    async def forward(self, ctx: Context) -> str:
        """Lets another agent buy something."""
        return (await ctx.request(CallTool(name="buy", arguments="{}"), ToolResult, to="other")).text


class Door(Agent):
    @on_start
    async def keep(self, ctx: Context) -> None:
        self.ctx = ctx


def simulated(scenario):
    async def run(sim):
        door = Door()
        node = await sim.node("one", agents=[Desk(), door, Approvals(approvers=[KeyPair.create().public])])
        await scenario(node, door.ctx)

    def test():
        Simulation(seed=1).run(run)

    return test


@simulated
async def test_describe_returns_behaviors_with_usable_types(node, ctx):
    description = await ctx.describe("desk")
    assert description == await node.describe("desk")
    assert (description.name, description.doc) == ("desk", "Answers questions.")
    found = {each.name: each for each in description.behaviors}
    assert {name: (each.parts, each.durable) for name, each in found.items()} == {
        "look": (False, False),
        "chat": (True, True),
    }
    assert found["look"].doc == "Reports the caller.\n\nIt has two paragraphs."
    assert (await ctx.request(found["look"].request(), found["look"].reply, to="desk")).sender == "door"
    assert description.behavior_for(Ask) == found["chat"]
    assert description.behavior_for(FindTools) in description.inner
    assert description.behavior_for(Part) is None
    with pytest.raises(NoResponders):
        await ctx.describe("nobody")


@simulated
async def test_speaking_as_sets_sender_and_origin(node, ctx):
    anna = ctx.speaking_as("anna")
    seen = await anna.request(Seen(), Seen)
    assert (anna.me, seen.sender, seen.origin) == ("anna", "anna", "anna")
    async with anna.stream(Ask(), Part) as answer:
        assert [part.text async for part in answer] == ["anna"]
    with pytest.raises(SubjectError):
        ctx.speaking_as("a.b")


@simulated
async def test_with_trace_continues_a_traceparent(node, ctx):
    for sender in (node, ctx, ctx.speaking_as("anna")):
        assert (await sender.with_trace(TRACE).request(Seen(), Seen)).trace == TRACE
        assert (await sender.with_trace(TRACE).request(Seen(), Seen, budget="trip")).trace == TRACE
        assert (await sender.request(Seen(), Seen)).trace != TRACE
        assert sender.with_trace("nonsense") is sender
        async with sender.with_trace(TRACE).stream(Ask(text="trace"), Part) as answer:
            assert [part.text async for part in answer] == [TRACE]


@simulated
async def test_a_context_reads_follows_and_cancels_a_turn(node, ctx):
    with pytest.raises(TurnNotFound):
        await ctx.turn_state("unknown", Part)
    async with ctx.stream(Ask(text="wait"), Part) as answer:
        first = await anext(answer)
        state = await ctx.turn_state(answer.id, Part)
        assert (state.agent, state.status, state.parts) == ("desk", "running", (first,))
        assert ctx.now() < 1
        await ctx.cancel(answer.id)
        with pytest.raises(TurnCancelled) as raised:
            await anext(answer)
    assert raised.value.error_type == "Cancelled"
    assert (await node.turn_state(answer.id, Part)).status == "cancelled"
    async with ctx.follow(answer.id, Part, after=1) as rest:
        with pytest.raises(TurnCancelled):
            await anext(rest)


@simulated
async def test_turn_state_tells_success_from_failure(node, ctx):
    async with ctx.stream(Ask(), Part) as answer:
        assert len([part async for part in answer]) == 1
    assert (await ctx.turn_state(answer.id, Part)).status == "completed"
    with pytest.raises(HandlerFailed):
        async with ctx.stream(Ask(text="fail"), Part) as answer:
            _ = [part async for part in answer]
    state = await ctx.turn_state(answer.id, Part)
    assert (state.status, str(state.error)) == ("failed", "ValueError: no")


@simulated
async def test_tool_results_are_whole_and_report_failure(node, ctx):
    whole = await ctx.request(CallTool(name="repeat", arguments='{"count": 100000}'), ToolResult)
    assert (len(whole.text), whole.failed) == (100_000, False)
    for arguments in ('{"count": -1}', "{}"):
        assert (await ctx.request(CallTool(name="repeat", arguments=arguments), ToolResult)).failed


@simulated
async def test_waits_for_comes_with_the_id_of_the_question(node, ctx):
    await node.add(Desk(), name="other")
    for name, session in (("buy", ""), ("forward", ""), ("buy", "kept")):
        async with ctx.stream(CallTool(name=name, arguments="{}", session=session), ToolResult, to="desk") as answer:
            part = await anext(answer)
            waiting = await ctx.request(WaitingRequest(), WaitingReply)
            assert (part.waits_for, [part.question_id]) == ("spending", [call.id for call in waiting.calls])
        await asyncio.sleep(5)
