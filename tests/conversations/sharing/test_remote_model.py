"""A model that a node hosts, asked by agents on others."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from agentbus import Agent, Context, Node, rpc
from agentbus.conversations import Ask, Budget, Model, Part, declare
from agentbus.conversations.budgets import list_budgets
from agentbus.conversations.models._scripted_server import ScriptedServer
from agentbus.errors import (
    AgentStopped,
    BudgetExceeded,
    DefinitionError,
    HandlerFailed,
    ModelUnavailable,
    NoResponders,
    SubjectError,
)
from agentbus.limits import Rate
from agentbus.testing import Simulation

from .world import Clerk, Oracle, answer


def test_agents_of_other_nodes_talk_with_a_hosted_model() -> None:
    oracle = Oracle()

    async def scenario(sim: Simulation) -> tuple[str, str, float]:
        await sim.node("host", agents={"model": Model(oracle), "cheap": Model(lambda messages, tools: "cheap")})
        await sim.node("one", agents={"clerk": Clerk(), "saver": Saver()})
        client = await sim.node("client")
        return await answer(client), await answer(client, to="saver"), sim.now()

    first = Simulation(1).run(scenario)
    assert first[:2] == ("we (3) have (3) 17 (3) ", "cheap")
    assert oracle.asked == [
        ("user what?",),
        ("user what?", "assistant", "tool boats"),
        ("user what?", "assistant", "tool boats", "assistant", "tool 17"),
    ]
    oracle.asked.clear()
    assert Simulation(1).run(scenario) == first  # equal seeds, equal results


class Saver(Clerk):
    model = Model(to="cheap")


@pytest.mark.parametrize(
    ("given", "match"),
    [
        ({"name_or_function": "gpt-x"}, r"Model\('gpt-x', to='model'\): only the node that hosts the model"),
        ({"name_or_function": lambda messages, tools: ""}, "only the node that hosts the model"),
        ({"url": "http://localhost/v1"}, r"Write Node\(agents={'model': Model\(url=...\)}\)"),
        ({"key": "k"}, "Model.key=..., to='model'"),
        ({"rate": Rate(per_s=1.0)}, "Model.rate="),
        ({"record": Path("x")}, "Model.record="),
        ({"replay": Path("x")}, "Model.replay="),
        ({"budget": Budget("b", cents=1)}, "Add price="),
    ],
)
def test_what_only_the_host_can_have_is_refused(given: dict[str, Any], match: str) -> None:
    with pytest.raises(DefinitionError, match=match):
        Model(to="model", **given)


def test_a_name_that_no_agent_can_have_is_refused() -> None:
    with pytest.raises(SubjectError):
        Model(to="no name")


def test_a_model_that_cannot_answer_does_not_start(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("OPENAI_API_KEY", "OPENAI_BASE_URL"):
        monkeypatch.delenv(name, raising=False)

    async def scenario(sim: Simulation) -> None:
        with pytest.raises(AgentStopped, match=r"has no server\. Set OPENAI_API_KEY"):
            await sim.node("one", agents=[Model("gpt-x")])
        with pytest.raises(AgentStopped, match="refers to a model that another agent hosts"):
            await sim.node("two", agents=[Model(to="model")])

    Simulation(1).run(scenario)


class Careful(Clerk):
    """Knows what to do without a model."""

    @rpc(Ask, Part)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        try:
            async for part in self.talk(ask, ctx):
                yield part
        except ModelUnavailable as error:
            yield Part(text=f"later: {error}")


def test_errors_of_a_shared_model_have_their_type() -> None:
    async def busy(messages: object, tools: object) -> AsyncIterator[str]:
        raise ModelUnavailable("too much to do")
        yield ""

    async def scenario(sim: Simulation) -> None:
        client = await sim.node("client", agents={"clerk": Careful()})
        with pytest.raises(NoResponders, match="model"):
            await answer(client)
        await sim.node("host", agents={"model": Model(busy)})
        assert await answer(client) == "later: too much to do"

    Simulation(1).run(scenario)


def test_a_reader_that_leaves_ends_the_answer() -> None:
    ended: list[str] = []

    async def endless(messages: object, tools: object) -> AsyncIterator[str]:
        try:
            while True:
                await asyncio.sleep(0.1)
                yield "on "
        finally:
            ended.append("here")

    async def scenario(sim: Simulation) -> None:
        await sim.node("host", agents=[Model(endless)])
        client = await sim.node("client", agents=[Clerk()])
        async with client.stream(Ask(text="go"), Part, to="clerk") as parts:
            assert (await anext(parts)).text == "on "
        await sim.sleep(1.0)
        assert ended == ["here"]

    Simulation(1).run(scenario)


class Thrifty(Clerk):
    model = Model(to="model", budget=Budget("own", cents=0.08), price=(100, 100), longest=100)


async def spent(node: Node, name: str) -> list[int]:
    """What was spent, in each account."""
    return [info.account.spent for info in await list_budgets(node, name)]


def test_the_budget_of_a_hosted_model_limits_all_who_ask_it() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("host", agents=[Model(Oracle(), budget=Budget("all", calls=5))])
        client = await sim.node("client")
        for name in ("one", "two"):
            await sim.node(name, agents={name: Clerk()})
        await answer(client, to="one")
        with pytest.raises(BudgetExceeded, match="budget 'all' of 'model'"):
            await answer(client, to="two")
        await sim.sleep(2.0)

    Simulation(1).run(scenario)


def test_an_asker_pays_with_its_own_budget_too() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("host", agents=[Model(Oracle())])
        client = await sim.node("client", agents={"clerk": Thrifty()})
        await answer(client)  # 330 tokens, a ten thousandth of a cent each
        await sim.sleep(2.0)
        assert await spent(client, "own") == [33_000]
        with pytest.raises(BudgetExceeded, match="budget 'own' of 'clerk'"):
            await answer(client)

    Simulation(1).run(scenario)


@pytest.mark.parametrize("clerk", [Clerk, Thrifty])
def test_the_budget_that_pays_for_a_message_is_charged_once(clerk: type[Clerk]) -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("host", agents=[Model(Oracle(), price=(100, 100))])
        await sim.node("one", agents={"clerk": clerk()})
        client = await sim.node("client")
        await declare(client, Budget("trip", cents=10))
        await answer(client, budget="trip")
        await sim.sleep(2.0)
        assert await spent(client, "trip") == [33_000]

    Simulation(1).run(scenario)


class Brief(Agent):
    model = Model(to="model", longest=7)

    @rpc(Ask, Part)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        async with ctx.session("") as session:
            async for part in self.model.talk(session, ask.text):
                yield part


async def test_the_shorter_limit_of_tokens_counts() -> None:
    async with ScriptedServer(strict=True) as server:
        for own, sent in ((0, 7), (5, 5), (9, 7)):
            model = Model("any", url=server.url, longest=own)
            async with Node("memory://longest", agents={"model": model, "brief": Brief()}) as node:
                assert await answer(node, "Hello", to="brief") == "You said: Hello"
            assert server.requests[-1]["max_completion_tokens"] == sent


def test_a_failing_function_is_named() -> None:
    async def broken(messages: object, tools: object) -> AsyncIterator[str]:
        raise ValueError("no idea")
        yield ""

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("one", agents=[Model(broken), Clerk()])
        with pytest.raises(HandlerFailed, match="ValueError: no idea"):
            await answer(node)

    Simulation(1).run(scenario)
