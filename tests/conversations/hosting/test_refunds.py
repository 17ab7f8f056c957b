"""One question to a durable hosted agent pays once, under one key and one approval."""

import asyncio
from itertools import count
from typing import Any

import pydantic_ai
import pytest
from google.protobuf.wrappers_pb2 import StringValue
from langchain.agents import create_agent
from langchain.agents.middleware import HumanInTheLoopMiddleware, ToolRetryMiddleware
from langchain_core.language_models import FakeListChatModel
from langchain_core.messages import AIMessage
from langchain_core.outputs import ChatGeneration, ChatResult
from langchain_core.tools import tool as langchain_tool
from langgraph.prebuilt import ToolNode
from langgraph.runtime import get_runtime
from langgraph.types import interrupt
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import FunctionModel

from agentbus import Agent, Context, rpc
from agentbus._turns._parked_turns import ParkedTurns
from agentbus.conversations import Ask, Hosted, Part, langchain_tools, tool
from agentbus.conversations.sessions import read_session
from agentbus.entities import Entity
from agentbus.errors import AgentBusError, Busy
from agentbus.security.approvals import Approvals, ApprovalsConfig
from agentbus.testing import Simulation
from tests.security.approvals.refunds import leave_waiting
from tests.security.approvals.world import ANNA, waiting
from tests.security.approvals.world import say as decide

from .test_graphs import chain

FORMS = ["pydantic own", "pydantic remote", "graph own", "graph remote", "graph interrupt", "loop remote", "loop gated"]
QUICK = ["pydantic own", "graph remote", "loop gated"]
every_form = pytest.mark.parametrize(
    "form", [pytest.param(each, marks=[] if each in QUICK else pytest.mark.extended) for each in FORMS]
)


@pytest.fixture(autouse=True)
def without_tracing(monkeypatch):
    """LangSmith traces a middleware in a thread, which a simulation does not allow."""
    monkeypatch.setattr("langchain.agents.factory.traceable", lambda **_: lambda function: function)


class ScriptedChat(FakeListChatModel):
    world: Any

    def bind_tools(self, tools, **options):
        return self

    async def _agenerate(self, messages, **options):
        text, calls = self.world.think(messages[-1].text)
        return ChatResult(generations=[ChatGeneration(message=AIMessage(text, tool_calls=calls))])


class Shop(Agent):
    def __init__(self, pay):
        self.pay = pay

    @tool(approval="spending", annotations={"idempotentHint": True})
    async def refund(self, order: str, ctx: Context) -> str:
        """Refunds."""
        return await self.pay(order, ctx)


class Ledger(Entity):
    state = StringValue

    @rpc(StringValue, StringValue, key="value")
    async def book(self, request, ctx):
        ctx.state.value += "+"
        return ctx.state


def desk():
    return Approvals([ANNA.public], config=ApprovalsConfig(wait_s=3600))


class World:
    def __init__(self, sim, form):
        self.sim = sim
        self.framework, self.kind = form.split()
        self.keys = []  # of all attempts at a payment
        self.booked = set()
        self.approvals = 0
        self.runs = 0
        self.outages = 0
        self.numbers = count()

    def think(self, last):
        """Like a real model, never choose the same arguments or ids for a repeated request."""
        if last.startswith("Refund"):
            order = f"7, draft {next(self.numbers)}"
            ids = [f"{order} {each}" for each in range(1 + ("twice" in last))]
            return "", [{"name": "refund", "args": {"order": order}, "id": each} for each in ids]
        if self.outages:
            self.outages -= 1
            raise Busy("the model is overloaded")
        return last, []

    async def pay(self, order, ctx):
        self.keys.append(ctx.idempotency_key)
        self.booked.add((await ctx.request(StringValue(value="all"), StringValue, to="ledger")).value)
        await asyncio.sleep(8)
        return "refunded"

    def pydantic_agent(self):
        async def model(messages, info):
            text, calls = self.think(messages[-1].parts[-1].content)
            return ModelResponse([ToolCallPart(*each.values()) for each in calls] or [TextPart(text)])

        async def refund(run: pydantic_ai.RunContext, order: str) -> str:
            return await self.pay(order, run.deps)

        tools = [pydantic_ai.Tool(refund, requires_approval=True)] * (self.kind == "own")
        return pydantic_ai.Agent(FunctionModel(model), tools=tools, output_type=[str, pydantic_ai.DeferredToolRequests])

    def graph(self):
        async def refund(order: str) -> str:
            """Refunds."""
            if self.kind == "interrupt":
                interrupt(order)
            return await (Shop(self.pay).refund if self.kind == "gated" else self.pay)(order, get_runtime().context)

        async def loop(state):
            messages = [await model.ainvoke(state["messages"])]
            if calls := messages[0].tool_calls:
                if self.kind == "gated":
                    messages += [await refund(**each["args"]) for each in calls]
                else:
                    messages += await tools[0].abatch(calls)
                messages.append(await model.ainvoke(messages))
            return {"messages": messages}

        model = ScriptedChat(world=self, responses=[], disable_streaming=True)
        tools = self.remote if self.kind == "remote" else [langchain_tool(refund)]
        middleware = [HumanInTheLoopMiddleware({"refund": True})] * (self.kind == "own")
        return chain(loop) if self.framework == "loop" else create_agent(model, tools, middleware=middleware)

    async def host(self, name):
        def deps(ask, ctx):
            self.runs += 1
            return ctx

        options = {"name": "support", "durable": True, "approval": "spending", "deps": deps}
        if self.framework == "pydantic":
            hosted = Hosted(self.pydantic_agent(), tools=["agent:shop"], **options)
        else:
            hosted = Hosted(self.graph(), approve_interrupts=self.kind == "interrupt", **options)
        await self.sim.node(name, agents=[hosted, desk()])

    async def start(self):
        self.web = await self.sim.node("web", agents=[Ledger()])
        await self.sim.node("shop", agents=[Shop(self.pay), desk()])
        self.remote = await langchain_tools("agent:shop", node=self.web)
        await self.host("old")

    def ask(self, text="Refund.", session="anna", **options):
        request = self.web.request(Ask(text=text, session=session), Part, to="support", timeout_s=900, **options)
        return asyncio.create_task(request)

    async def approve_until(self, condition):
        async with asyncio.timeout(300):
            while not condition():
                await asyncio.sleep(1)
                for where, call in (await waiting(self.web, desks=2))[:1]:
                    self.approvals += 1
                    await decide(self.web, where, call, desks=2)

    async def check(self, asking, payments=1):
        await self.approve_until(asking.done)
        assert asking.result().text == "refunded"
        assert (len({*self.keys}), len(self.booked), self.approvals) == (payments,) * 3


def simulate(form, scenario):
    async def run(sim):
        world = World(sim, form)
        await world.start()
        await scenario(world)

    Simulation(seed=1).run(run)


@pytest.mark.sampled(2)
@every_form
@pytest.mark.parametrize("session", ["anna", ""])
def test_interrupted_call_keeps_its_key_and_its_approval(form, session):
    async def scenario(world):
        asking = world.ask(session=session)
        await world.approve_until(lambda: world.booked)
        await world.sim.stop("old") if session == "" else world.sim.crash("old")
        world.sim.crash("shop")
        await world.host("new")
        second = world.ask("Hello?")
        await asyncio.sleep(25)
        await world.sim.node("new-shop", agents=[Shop(world.pay), desk()])
        await world.check(asking)
        assert (len(world.keys), (await second).text) == (2, "Hello?")

    simulate(form, scenario)


@pytest.mark.sampled(1)
@every_form
def test_parked_turn_makes_each_of_two_equal_calls_once(form, monkeypatch):
    async def scenario(world):
        await world.check(world.ask("Refund twice."), 2)
        assert len(world.keys) == 2
        assert world.runs > 1
        said = await read_session(world.web.transport, "default", "support", "anna")
        texts = [each.text for each in said if each.role != "system"]
        assert (texts.count("Refund twice."), texts[-1]) == (1, "refunded")

    monkeypatch.setattr(ParkedTurns, "may_stay", lambda *_: False)
    simulate(form, scenario)


@pytest.mark.sampled(2)
@every_form
@pytest.mark.parametrize("between", ["nothing", "no session", "another message"])
def test_retry_reopens_a_turn_whose_model_failed_after_the_payment(form, between):
    async def scenario(world):
        world.outages = 1
        session = "" if between == "no session" else "anna"
        failing = world.ask(session=session, id="order-7")
        await world.approve_until(failing.done)
        assert isinstance(failing.exception(), AgentBusError)
        if between == "another message":
            await world.ask("Hello?")
        await world.check(world.ask(session=session, id="order-7"))
        assert len(world.keys) == 1
        if session:
            said = await read_session(world.web.transport, "default", "support", "anna")
            others = ["Hello?", "Hello?"] * (between == "another message")
            texts = [each.text for each in said if each.role != "system"]
            assert texts == [*others, "Refund.", "", "refunded", "refunded"]

    simulate(form, scenario)


@every_form
def test_approval_ends_with_its_cancelled_turn(form):
    async def scenario(world):
        async with world.web.stream(Ask(text="Refund.", session="anna"), Part, to="support") as parts:
            while not (await anext(parts)).waits_for:
                pass
            await world.web.cancel(parts.id)
        await asyncio.sleep(5)
        assert not await waiting(world.web, desks=2)
        await world.check(world.ask())

    simulate(form, scenario)


class ForgivingWorld(World):
    """The graph catches the errors of its tool, whose first `failures` attempts lose their connection."""

    failures = 0

    def graph(self):
        @langchain_tool
        async def refund(order: str) -> str:
            """Refunds."""
            self.keys.append(get_runtime().context.idempotency_key)
            if len(self.keys) <= self.failures:
                raise ConnectionResetError("the bank is down")
            return "refunded"

        async def think(state):
            return {"messages": [await model.ainvoke(state["messages"])]}

        async def act(state):
            return await ToolNode([refund], handle_tool_errors=True).ainvoke(state)

        async def report(state):
            return await think(state)

        async def loop(state):
            return await report(await act(await think(state)))

        model = ScriptedChat(world=self, responses=[], disable_streaming=True)
        if self.kind == "middleware":
            return create_agent(model, [refund], middleware=[ToolRetryMiddleware(max_retries=1)])
        return chain(loop) if self.kind == "loop" else chain(think, act, report)


@pytest.mark.parametrize(("kind", "failures"), [("nodes", 1), ("loop", 1), ("middleware", 3)])
def test_outage_that_a_graph_catches_fails_the_turn_until_a_retry(kind, failures):
    async def scenario(sim):
        world = ForgivingWorld(sim, f"graph {kind}")
        world.failures = failures
        await world.start()
        with pytest.raises(AgentBusError, match="the bank is down"):
            await world.ask(id="7")
        assert (await world.ask(id="7")).text == "refunded"
        assert world.keys == world.keys[:1] * (failures + 1)

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("stays", [True, False], ids=["running", "parked"])
def test_pydantic_turn_that_is_cancelled_during_a_pause_keeps_its_finished_calls(stays, monkeypatch):
    monkeypatch.setattr(ParkedTurns, "may_stay", lambda *_: stays)

    async def model(messages, info):
        return ModelResponse([ToolCallPart("small", {}), ToolCallPart("large", {}), ToolCallPart("large", {})])

    async def pay() -> str:
        return "paid"

    async def scenario(sim):
        tools = [pydantic_ai.Tool(pay, name=name, requires_approval=name == "large") for name in ("small", "large")]
        agent = pydantic_ai.Agent(
            FunctionModel(model), tools=tools, output_type=[str, pydantic_ai.DeferredToolRequests]
        )
        node = await sim.node("shop", agents=[Hosted(agent, name="assistant", durable=True, approval="pay"), desk()])
        turn = await leave_waiting(node)
        await asyncio.sleep(1)
        assert len(await waiting(node)) == 2
        await node.cancel(turn)
        await asyncio.sleep(5)
        assert "paid" in [each.text for each in await read_session(node.transport, "default", "assistant", "bert")]

    Simulation(seed=1).run(scenario)
