"""The own tools of hosted agents keep their key if the model repeats a call whose outcome is unknown."""

import asyncio
from contextlib import nullcontext
from functools import partial

import pydantic_ai
import pytest
from langchain_core.messages import AIMessage
from langchain_core.tools import tool
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.runtime import get_runtime
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

from agentbus import AgentBusError, Node
from agentbus._lowlevel import with_request_id
from agentbus.conversations import Ask, Part
from tests.storage.turns.banking import Bank

from .frameworks import say
from .test_keys_and_results import hosted

PAYEES = "aaba"


def pydantic_agent(bank, payees=PAYEES):
    async def refund(run: pydantic_ai.RunContext, payee: str) -> str:
        try:
            return await bank.pay(run.deps, payee)
        except KeyError as error:
            raise pydantic_ai.ModelRetry("try again") from error

    async def model(messages, info):
        left = payees[len(bank.calls) :]
        yield {0: DeltaToolCall("refund", f'{{"payee": "{left[0]}"}}')} if left else "Done."

    return pydantic_ai.Agent(FunctionModel(stream_function=model), tools=[refund])


def graph(bank, payees=PAYEES, is_blocking=False):
    async def refund(payee: str) -> str:
        """Refunds an order."""
        return await bank.pay(get_runtime().context, payee)

    @tool("refund")
    def blocking(payee: str) -> str:
        """Refunds an order."""
        return asyncio.run(refund(payee))

    async def model(state):
        left = payees[len(bank.calls) :]
        calls = [{"name": "refund", "args": {"payee": payee}, "id": f"{len(bank.calls)}"} for payee in left[:1]]
        return {"messages": [AIMessage("Well.", tool_calls=calls)]}

    nodes = (
        StateGraph(MessagesState)
        .add_node(model)
        .add_node(ToolNode([blocking if is_blocking else refund], handle_tool_errors=True))
    )
    nodes.add_edge(START, "model").add_edge("tools", "model")
    return nodes.add_conditional_edges("model", tools_condition).compile()


every_build = pytest.mark.parametrize("build", [pydantic_agent, graph, partial(graph, is_blocking=True)])


@every_build
@pytest.mark.parametrize("durable", [False, True])
async def test_only_the_retry_has_the_key_of_the_first_call(build, durable):
    bank = Bank(takes_s=0, a=[KeyError])
    async with Node("memory://", agents=[hosted(build(bank), durable)]) as node:
        await say(node, "Refund.")
    assert (bank.calls, bank.paid) == (list(PAYEES), list("aab"))


@every_build
@pytest.mark.parametrize("durable", [False, True])
async def test_retry_after_another_call_stops_the_turn(build, durable):
    bank = Bank(takes_s=0, a=[KeyError])
    async with Node("memory://", agents=[hosted(build(bank, "aba"), durable)]) as node:
        with pytest.raises(AgentBusError, match="may have undone it"):
            await say(node, "Refund.")
    assert bank.calls == list("ab")


@every_build
@pytest.mark.parametrize(
    ("session", "second", "paid", "is_stopped"),
    [("", "a", "a", False), ("", "b", "a", True), ("ann", "b", "ab", False)],
)
async def test_repeated_request_is_compared_with_the_earlier_calls(
    build, session, second, paid, is_stopped, monkeypatch
):
    monkeypatch.setattr("agentbus.agents._repetition._recorded_attempt.WAIT_S", 0)
    bank = Bank(takes_s=0)
    payees = ["a"]
    async with Node("memory://", agents=[hosted(build(bank, payees), False)]) as node:
        ask = partial(with_request_id(node, "7").request, Ask(text="Refund.", session=session), Part, to="support")
        await ask()
        payees.append(second)
        with pytest.raises(AgentBusError, match="makes a new call") if is_stopped else nullcontext():
            await ask()
    assert bank.paid == list(paid)
