"""The own tools of hosted agents keep their key if the model repeats a call whose outcome is unknown."""

import asyncio
from contextlib import nullcontext
from functools import partial
from itertools import count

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


async def void(payee: str) -> str:
    """Cancels a refund."""
    return "voided"


def name_of(payee):
    return "void" if payee == "-" else "refund"


def pydantic_agent(bank, payees=PAYEES):
    rounds = count()

    async def refund(run: pydantic_ai.RunContext, payee: str) -> str:
        try:
            return await bank.pay(run.deps, payee)
        except KeyError as error:
            raise pydantic_ai.ModelRetry("try again") from error

    async def model(messages, info):
        left = payees[next(rounds) :]
        yield {0: DeltaToolCall(name_of(left[0]), f'{{"payee": "{left[0]}"}}')} if left else "Done."

    return pydantic_ai.Agent(FunctionModel(stream_function=model), tools=[refund, void])


def graph(bank, payees=PAYEES, is_blocking=False):
    rounds = count()

    async def refund(payee: str) -> str:
        """Refunds an order."""
        return await bank.pay(get_runtime().context, payee)

    @tool("refund")
    def blocking(payee: str) -> str:
        """Refunds an order."""
        return asyncio.run(refund(payee))

    async def model(state):
        left = payees[next(rounds) :]
        calls = [
            {"name": name_of(payee), "args": {"payee": payee}, "id": f"{len(payees) - len(left)}"} for payee in left[:1]
        ]
        return {"messages": [AIMessage("Well.", tool_calls=calls)]}

    nodes = (
        StateGraph(MessagesState)
        .add_node(model)
        .add_node(ToolNode([blocking if is_blocking else refund, void], handle_tool_errors=True))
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
async def test_retry_after_another_tool_stops_the_turn(build, durable):
    bank = Bank(takes_s=0, a=[KeyError])
    async with Node("memory://", agents=[hosted(build(bank, "a-a"), durable)]) as node:
        with pytest.raises(AgentBusError, match="may have undone it"):
            await say(node, "Refund.")
    assert bank.calls == ["a"]


@every_build
@pytest.mark.parametrize("durable", [False, True])
async def test_tool_does_not_run_with_other_arguments_until_its_failed_call_has_a_result(build, durable):
    bank = Bank(takes_s=0, a=[KeyError])
    async with Node("memory://", agents=[hosted(build(bank, "abab"), durable)]) as node:
        await say(node, "Refund.")
    assert bank.calls == list("aab")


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
        payees += ["", second]
        with pytest.raises(AgentBusError, match="makes a new call") if is_stopped else nullcontext():
            await ask()
    assert bank.paid == list(paid)
