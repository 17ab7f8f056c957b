"""Each call of a tool of the OpenAI Agents SDK has its own key, which only the retry of that call gets again."""

import asyncio
from contextlib import asynccontextmanager, nullcontext
from functools import partial

import agents
import pytest

from agentbus import AgentBusError, Node, Refused
from agentbus._lowlevel import with_request_id
from agentbus.conversations import Ask, Part, ScriptedServer
from tests.storage.turns.banking import Bank

from .frameworks import client_of, model_of, say
from .test_keys_and_results import hosted
from .test_retried_calls import name_of, void


def refund_tool(bank, form):
    async def refund(run: agents.RunContextWrapper, payee: str) -> str:
        return await bank.pay(run.context, payee)

    def blocking(run: agents.RunContextWrapper, payee: str) -> str:
        return asyncio.run(refund(run, payee))

    function = blocking if form == "blocking" else refund
    return agents.function_tool(function, name_override="refund", timeout=0.01 if form == "timeout" else None)


@asynccontextmanager
async def refunding(bank, payees, form="plain"):
    """Yield a node whose model takes the next payee from the iterator `payees` in each round."""

    def script(messages, tools):
        if "transfer_to_back" in (tool["function"]["name"] for tool in tools):
            yield {"name": "transfer_to_back", "arguments": "{}"}
        elif payee := next(payees, ""):
            yield {"name": name_of(payee), "arguments": f'{{"payee": "{payee}"}}'}
        else:
            yield "Done."

    async with ScriptedServer(script) as server, client_of(server.url) as client:
        model = model_of("openai-agents", client)
        agent = agents.Agent(name="back", model=model, tools=[refund_tool(bank, form), agents.function_tool(void)])
        if form == "handoff":
            agent = agents.Agent(name="front", model=model, handoffs=[agent])
        async with Node("memory://", agents=[hosted(agent, durable=False)]) as node:
            yield node


@pytest.mark.parametrize("form", ["plain", "blocking", "handoff"])
async def test_only_the_retry_has_the_key_of_the_first_call(form):
    bank = Bank(takes_s=0, a=[KeyError])
    async with refunding(bank, iter("aaba"), form) as node:
        await say(node, "Refund.")
    assert (bank.calls, bank.paid) == (list("aaba"), list("aab"))


async def test_call_after_a_timeout_of_the_sdk_has_the_same_key():
    bank = Bank(takes_s=3600)
    async with refunding(bank, iter("aa"), "timeout") as node:
        await say(node, "Refund.")
    assert (bank.calls, bank.paid) == (["a", "a"], ["a"])


async def test_call_after_a_refusal_has_a_new_key():
    bank = Bank(takes_s=0, a=[Refused("The bank is closed.")])
    async with refunding(bank, iter("aa")) as node:
        await say(node, "Refund.")
    assert len(bank.payments) == 2


async def test_retry_after_another_tool_stops_the_turn():
    bank = Bank(takes_s=0, a=[KeyError])
    async with refunding(bank, iter("a-a")) as node:
        with pytest.raises(AgentBusError, match="may have undone it"):
            await say(node, "Refund.")
    assert bank.calls == ["a"]


async def test_tool_does_not_run_with_other_arguments_until_its_failed_call_has_a_result():
    bank = Bank(takes_s=0, a=[KeyError])
    async with refunding(bank, iter("abab")) as node:
        await say(node, "Refund.")
    assert bank.calls == list("aab")


@pytest.mark.parametrize(
    ("session", "second", "paid", "is_stopped"),
    [("", "a", "a", False), ("", "b", "a", True), ("ann", "b", "ab", False)],
)
async def test_repeated_request_is_compared_with_the_earlier_calls(session, second, paid, is_stopped, monkeypatch):
    monkeypatch.setattr("agentbus.agents._repetition._recorded_attempt.WAIT_S", 0)
    bank = Bank(takes_s=0)
    async with refunding(bank, iter(["a", "", second])) as node:
        ask = partial(with_request_id(node, "7").request, Ask(text="Refund.", session=session), Part, to="support")
        await ask(timeout_s=120)
        with pytest.raises(AgentBusError, match="makes a new call") if is_stopped else nullcontext():
            await ask(timeout_s=120)
    assert bank.paid == list(paid)
