"""Decisions and tool results survive the process in which a hosted turn has waited."""

import asyncio

import pydantic_ai
import pytest
from langchain.agents import create_agent
from langchain.agents.middleware import HumanInTheLoopMiddleware
from langchain_core.tools import tool as langchain_tool
from langgraph.prebuilt import ToolNode
from langgraph.types import interrupt
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import FunctionModel

from agentbus import AgentBusError, Refused
from agentbus._turns._parked_turns import ParkedTurns
from agentbus.conversations import Ask, Hosted, Part
from agentbus.conversations.sessions import read_session
from tests.security.approvals.refunds import answer, decide_all, leave_waiting, outcome
from tests.security.approvals.test_parked_turns import simulated
from tests.security.approvals.world import say, waiting

from .test_graphs import chain
from .test_refunds import ScriptedChat, desk, without_tracing  # noqa: F401


class Office:
    """Its model calls the tools that follow the word "call". The rule, if any, covers `refund`."""

    def __init__(self, form, durable=True):
        self.form = form
        self.durable = durable
        self.effects = []

    def think(self, last):
        names = last.split()[1:] if last.startswith("call ") else []
        return "" if names else last, [{"name": name, "args": {}, "id": str(at)} for at, name in enumerate(names)]

    def release(self, *, rule):
        async def refund() -> str:
            """Refunds."""
            if rule and self.form == "interrupt":
                interrupt("Refund?")
            if rule and self.form == "pydantic raised":
                raise pydantic_ai.ApprovalRequired
            self.effects.append("refund")
            return "refunded"

        async def mail() -> str:
            """Sends a letter."""
            self.effects.append("mail")
            return "mailed"

        async def hang() -> str:
            """Takes an hour."""
            return await asyncio.sleep(3600, "late")

        async def stall() -> str:
            """Finishes only in the second release, which then writes the session again."""
            return await hang() if rule else "done"

        build = self.pydantic_agent if self.form.startswith("pydantic") else self.graph
        options = {"approve_interrupts": True} if rule and self.form == "interrupt" else {}
        agent = build([refund, mail, hang, stall], rule)
        return Hosted(agent, name="assistant", durable=self.durable, approval="refunds", **options)

    def pydantic_agent(self, tools, rule):
        async def model(messages, info):
            text, calls = self.think(messages[-1].parts[-1].content)
            return ModelResponse([ToolCallPart(*each.values()) for each in calls] or [TextPart(text)])

        tools[0] = pydantic_ai.Tool(tools[0], requires_approval=rule and self.form == "pydantic")
        return pydantic_ai.Agent(FunctionModel(model), tools=tools, output_type=[str, pydantic_ai.DeferredToolRequests])

    def graph(self, functions, rule):
        async def think(state):
            return {"messages": [await model.ainvoke(state["messages"])]}

        async def act(state):
            return await ToolNode(tools).ainvoke(state)

        model = ScriptedChat(world=self, responses=[], disable_streaming=True)
        tools = list(map(langchain_tool, functions))
        if self.form == "tool node":
            return chain(think, act)
        if self.form in ("breakpoint", "interrupt") or (self.form == "removed node" and not rule):
            return create_agent(model, tools, interrupt_before=["tools"] * (rule and self.form == "breakpoint"))
        mode = {"interrupt_mode": "per_call"} if self.form == "per call" else {}
        agent = create_agent(model, tools, middleware=[HumanInTheLoopMiddleware({"refund": rule}, **mode)])

        async def delegate(state):
            return await agent.ainvoke(state)

        return chain(delegate) if self.form == "subgraph" else agent

    async def start(self, sim):
        await sim.node("old", agents=[self.release(rule=True), desk()])
        return await sim.node("web")

    async def replace(self, sim, crashed="old"):
        sim.crash(crashed)
        await sim.node(f"after-{crashed}", agents=[self.release(rule=False), desk()])


async def texts(node, role):
    said = await read_session(node.transport, "default", "assistant", "bert")
    return [each.text for each in said if each.role == role]


@pytest.mark.sampled
@pytest.mark.parametrize("approved", [False, True])
@pytest.mark.parametrize(
    "form", ["pydantic", "pydantic raised", "middleware", "per call", "subgraph", "breakpoint", "interrupt"]
)
@simulated
async def test_decision_counts_after_a_release_has_removed_the_rule(sim, form, approved):
    office = Office(form)
    node = await office.start(sim)
    turn = await leave_waiting(node, "call refund")
    await office.replace(sim)
    await sim.sleep(25)
    assert not office.effects
    assert await decide_all(node, approved=approved) == 1
    try:
        text = await outcome(node, turn)
    except Refused as error:
        text = str(error)
    assert ("refunded" if approved else "was not called") in text
    assert office.effects == ["refund"] * approved


@pytest.mark.parametrize("durable", [True, False])
@pytest.mark.parametrize("form", ["pydantic", "middleware", "per call"])
@simulated
async def test_only_the_approved_one_of_two_equal_calls_runs_without_the_rule(sim, form, durable):
    office = Office(form, durable)
    node = await office.start(sim)
    asking = asyncio.create_task(answer(node, "call refund refund"))
    await sim.sleep(1)
    await office.replace(sim)
    if not durable:
        await asking
        asking = asyncio.create_task(answer(node, "call refund refund"))
    await sim.sleep(25)
    for call, approved in zip(await waiting(node), [False, True], strict=True):
        await say(node, *call, approved=approved)
    await asking
    assert office.effects == ["refund"]


@simulated
async def test_denied_call_runs_if_the_model_repeats_it_and_gets_an_approval(sim):
    office = Office("middleware")
    think = office.think
    office.think = lambda last: think("call refund" if "not called" in last else last)
    node = await office.start(sim)
    turn = await leave_waiting(node, "call refund")
    await decide_all(node, approved=False)
    await sim.sleep(1)
    await decide_all(node)
    assert await outcome(node, turn) == "refunded"


@simulated
async def test_turn_fails_if_a_release_has_removed_its_paused_node(sim):
    office = Office("removed node")
    node = await office.start(sim)
    turn = await leave_waiting(node, "call refund")
    await office.replace(sim)
    with pytest.raises(AgentBusError, match="was removed from the graph"):
        await outcome(node, turn, 60)
    assert (await answer(node, "hello"), await waiting(node), office.effects) == ("hello", [], [])


@pytest.mark.parametrize("crashes", [1, 2])
@pytest.mark.parametrize("form", ["pydantic", "middleware", "tool node"])
@simulated
async def test_cancellation_after_a_crash_keeps_the_finished_call(sim, form, crashes):
    office = Office(form)
    node = await office.start(sim)
    async with node.stream(Ask(text="call mail hang stall", session="bert"), Part, to="assistant") as parts:
        await anext(parts)
    for name in ["old", "after-old"][:crashes]:
        await sim.sleep(25)
        await office.replace(sim, name)
    await node.cancel(parts.id)
    await answer(node, "hello")
    assert "".join(await texts(node, "tool")).startswith("mailedNo result")
    assert (await texts(node, "user"), office.effects) == (["call mail hang stall", "hello"], ["mail"])


@pytest.mark.parametrize("cancelled", [True, False])
@simulated
async def test_parked_pydantic_turn_with_a_history_keeps_its_finished_call_once(sim, cancelled, monkeypatch):
    def ask(*texts):
        messages = [{"role": ("user", "assistant")[at % 2], "text": text} for at, text in enumerate(texts[:-1])]
        return Ask(text=texts[-1], session="bert", history={"messages": messages})

    monkeypatch.setattr(ParkedTurns, "may_stay", lambda *_: False)
    node = await Office("pydantic").start(sim)
    chat = ["hi", "hi", "call mail refund"]
    async with node.stream(ask(*chat), Part, to="assistant") as parts:
        await anext(parts)
    await sim.sleep(1)
    await (node.cancel(parts.id) if cancelled else decide_all(node))
    await node.request(ask(*chat, "" if cancelled else "refunded", "hello"), Part, to="assistant")
    assert "".join(await texts(node, "tool")).count("mailed") == 1
    assert await texts(node, "user") == ["hi", "call mail refund", "hello"]
