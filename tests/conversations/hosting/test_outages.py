"""A hosted agent whose caller has left continues after an outage of its model."""

import asyncio

import pydantic_ai
import pytest
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage
from langchain_core.outputs import ChatGeneration, ChatResult
from langgraph.func import task
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.runtime import get_runtime
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

from agentbus import Node
from agentbus.conversations import Ask, Part
from agentbus.conversations.hosting import Hosted
from agentbus.conversations.hosting._turn import CURRENT
from agentbus.conversations.sessions import read_session
from agentbus.testing import Simulation
from tests.storage.turns.banking import Wallets, credit

pytestmark = pytest.mark.slow


class Overloaded(Exception):
    status_code = 529


def pydantic_agent(pay, wants_tool):
    async def model(messages, info):
        yield {0: DeltaToolCall("pay", "{}", tool_call_id="1")} if await wants_tool() else "Done."

    return pydantic_ai.Agent(FunctionModel(stream_function=model), tools=[pay])


def graph(pay, wants_tool):
    class Scripted(BaseChatModel):
        _llm_type = "scripted"
        _generate = None

        async def _agenerate(self, messages, **_):
            call = AIMessage("", tool_calls=[{"name": "pay", "args": {}, "id": "1"}])
            return ChatResult(generations=[ChatGeneration(message=call if await wants_tool() else AIMessage("Done."))])

    async def model(state):
        return {"messages": [await Scripted().ainvoke(state["messages"])]}

    async def route(state):
        return tools_condition(state)

    nodes = StateGraph(MessagesState).add_node(model).add_node(ToolNode([pay]))
    nodes.add_edge(START, "model").add_edge("tools", "model")
    return nodes.add_conditional_edges("model", route).compile()


@pytest.mark.sampled(2)
@pytest.mark.parametrize("build", [pydantic_agent, graph])
@pytest.mark.parametrize("payments_before", [0, 1])
@pytest.mark.parametrize("has_history", [False, True])
async def test_turn_continues_without_repeating_its_tool(build, payments_before, has_history, monkeypatch):
    monkeypatch.setattr("agentbus._turns._waiting_callers.ANSWER_PAUSES_S", ())
    errors = [TimeoutError(), Overloaded()]
    payments = []
    has_started = asyncio.Event()
    has_left = asyncio.Event()

    async def pay() -> str:
        """Pays."""
        payments.append(1)
        return "paid"

    async def wants_tool():
        has_started.set()
        await has_left.wait()
        if errors and len(payments) == payments_before:
            raise errors.pop()
        return not payments

    ask = Ask(text="Pay.", session="ann")
    earlier = {"user": "Hello.", "assistant": "Hi."} if has_history else {}
    for role, text in earlier.items():
        ask.history.messages.add(role=role, text=text)
    async with Node("memory://outage", agents={"shop": Hosted(build(pay, wants_tool), durable=True)}) as node:
        async with Node("memory://outage") as web, web.stream(ask, Part, to="shop") as answer:
            await has_started.wait()
            turn = answer.id
        has_left.set()
        async with node.follow(turn, Part) as parts:
            assert "".join([part.text async for part in parts]) == "Done."
        history = [each.text for each in await read_session(node, "shop", "ann") if each.role != "system"]
    assert (history, payments) == ([*earlier.values(), "Pay.", "", "paid", "Done."], [1])


async def left_alone(sim, agent):
    """Start a turn whose caller leaves, and return its status a while later."""
    node = await sim.node("ai", agents={"shop": Hosted(agent, durable=True, deps=lambda _, ctx: ctx)})
    async with node.stream(Ask(text="Pay.", session="ann"), Part, to="shop") as answer:
        await sim.sleep(0.5)
    await sim.sleep(3000)
    return (await node.turn_state(answer.id, Part)).status


@pytest.mark.parametrize("build", [pydantic_agent, graph])
@pytest.mark.parametrize(
    ("error", "has_key", "calls"),
    [(TimeoutError, True, 13), (ConnectionRefusedError, False, 13), (TimeoutError, False, 1)],
)
def test_own_tool_is_repeated_only_if_that_cannot_repeat_an_effect(build, error, has_key, calls):
    keys = []

    async def pay() -> str:
        """Pays."""
        keys.append(CURRENT.get().ctx.idempotency_key if has_key else "")
        await asyncio.sleep(1)
        if len(keys) < 13:
            raise error
        return "paid"

    async def wants_tool():
        return len(keys) < 13

    status = Simulation(seed=1).run(lambda sim: left_alone(sim, build(pay, wants_tool)))
    assert (status == "failed", keys) == (calls == 1, keys[:1] * calls)


@pytest.mark.parametrize("form", ["task", "subgraph"])
def test_node_that_waits_does_not_repeat_its_finished_work(form):
    keys = []
    errors = [ConnectionRefusedError() for _ in range(3)]

    async def pay(state=None):
        keys.append(get_runtime().context.idempotency_key)

    inner = StateGraph(MessagesState).add_node(pay).add_edge(START, "pay").compile()

    async def work(state):
        await (task(pay)() if form == "task" else inner.ainvoke(state))
        await asyncio.sleep(1)
        if errors:
            raise errors.pop()
        return {"messages": [AIMessage("Done.")]}

    outer = StateGraph(MessagesState).add_node(work).add_edge(START, "work").compile()
    assert Simulation(seed=1).run(lambda sim: left_alone(sim, outer)) != "failed"
    assert (len(keys), errors) == (1, [])


def test_node_that_sends_other_content_after_an_outage_stops_the_turn():
    amounts = [2, 1]

    async def work(state):
        await credit(get_runtime().context, amounts.pop())
        await asyncio.sleep(1)
        if amounts:
            raise TimeoutError

    async def scenario(sim):
        bank = await sim.node("bank", agents=[Wallets()])
        status = await left_alone(sim, StateGraph(MessagesState).add_node(work).add_edge(START, "work").compile())
        return status, await credit(bank, 0), amounts

    assert Simulation(seed=1).run(scenario) == ("failed", 1, [])
