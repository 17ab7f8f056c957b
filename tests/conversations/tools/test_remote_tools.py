"""Tools of other agents: found by name, tag or description, and called over the bus."""

from __future__ import annotations

import asyncio

import pytest

from agentbus import Agent, Context
from agentbus.conversations._chat_types import Call
from agentbus.conversations.tools import CallTool, FindTools, FoundTools, ToolResult, find, tool, toolbox, wanted
from agentbus.conversations.tools._codec import decode, structured_content
from agentbus.conversations.tools._remote_tools import parse_query
from agentbus.errors import Busy, DefinitionError, SchemaMismatch, SubjectError
from agentbus.testing import Simulation

from .world import Book, Library, Talker, simulated


class Mirror(Agent):
    @tool
    async def name(self, ctx: Context) -> str:
        """Tells who answers."""
        return ctx.me


class Stuck(Agent):
    ended = False

    @tool
    async def wait(self) -> None:
        """Waits."""
        try:
            await asyncio.sleep(1e9)
        finally:
            Stuck.ended = True


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("library", ["lookup", "lend", "give_back", "sleep", "burn"]),
        ("Town", ["lookup", "lend", "give_back", "sleep", "burn"]),
        ("loan", ["lend"]),
        ("give-back", ["give_back"]),
        ("finds book", ["lookup"]),
        ("weather", []),
    ],
)
def test_find_goes_by_name_tag_and_description(text: str, names: list[str]) -> None:
    async def scenario(sim: Simulation) -> list[str]:
        talker = Talker()
        await sim.node("a", agents=[talker])
        await sim.node("b", agents={"library": Library(), "mirror": Mirror()})
        return [found.offer.name for found in await find(talker.ctx, text)]

    assert simulated(scenario) == names


def test_tools_are_called_over_the_bus() -> None:
    async def scenario(sim: Simulation) -> None:
        talker = Talker()
        await sim.node("a", agents=[talker])
        await sim.node("b", agents=[Library()])
        tools = await toolbox(talker.ctx, [Mirror().name, *wanted(talker.ctx, "library")])

        async def call(name: str, arguments: str) -> str:
            return await tools.call(Call("1", name, arguments), talker.ctx)

        assert await call("lend", '{"title": {"name": "Momo"}}') == '{"name":"Momo for talker"}'
        assert await call("give_back", '{"title": {"name": "Momo"}}') == "Done."
        assert "'query' is missing" in await call("lookup", "{}")
        slow = asyncio.ensure_future(call("sleep", "{}"))
        assert await call("burn", "{}") == "burn failed: ValueError: no matches"
        assert "within 2 s" in await slow
        await sim.stop("b")
        assert "agent library has stopped" in await call("burn", "{}")

    simulated(scenario)


def test_equal_tools_of_different_agents_stay_apart() -> None:
    async def scenario(sim: Simulation) -> None:
        talker = Talker()
        await sim.node("a", agents=[talker])
        await sim.node("b", agents={"orders": Mirror()})
        await sim.node("c", agents={"orders_test": Mirror()})
        tools = await toolbox(talker.ctx, [*talker.ctx.tools("orders"), *talker.ctx.tools(agent="orders")])
        assert [offer.name for offer in tools.offers] == ["orders_name", "orders_test_name"]
        assert {await tools.call(Call("1", "orders_name", "{}"), talker.ctx) for _ in range(20)} == {"orders"}
        await sim.stop("b")
        assert "agent orders has stopped" in await tools.call(Call("1", "orders_name", "{}"), talker.ctx)

    simulated(scenario)


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("agent:who", [("who", "name")]),
        ("agent:library loans", [("library", "lend")]),
        ("who", [("who", "name"), ("who_else", "name")]),
    ],
)
def test_find_by_agent_selects_exactly_that_agent(text: str, found: list[tuple[str, str]]) -> None:
    async def scenario(sim: Simulation) -> list[tuple[str, str]]:
        talker, query = Talker(), parse_query(text)
        await sim.node("a", agents=[talker])
        await sim.node("b", agents={"library": Library(), "who": Mirror(), "who_else": Mirror()})
        with pytest.raises(SubjectError):
            talker.ctx.tools(agent="")
        return [(each.agent, each.name) for each in await find(talker.ctx, query.text, agent=query.agent)]

    assert simulated(scenario) == found


@pytest.mark.parametrize(
    ("agent", "text", "error"), [("wh", "", Busy), ("talker", "", SchemaMismatch), ("who", "loans", SchemaMismatch)]
)
def test_find_by_agent_raises_instead_of_finding_nothing(agent, text, error) -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("a", agents={"talker": (talker := Talker()), "who": Mirror()})
        with pytest.raises(error, match=f"agent '{agent}'"):
            await find(talker.ctx, text, agent=agent)

    simulated(scenario)


def test_offers_have_annotations_and_output_schemas() -> None:
    class Shelf(Library):
        @tool(annotations={"readOnlyHint": True, "title": "Newest book"})
        async def newest(self) -> Book:
            """Returns the newest book."""
            return Book("Momo", 300)

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents=[Shelf()])
        *others, newest = (offer for offer, _ in decode(await node.request(FindTools(), FoundTools, to="shelf")))
        assert [(offer.annotations, offer.output_schema) for offer in others] == [({}, None)] * 5
        assert newest.annotations == {"readOnlyHint": True, "title": "Newest book"}
        assert newest.output_schema is not None
        assert newest.output_schema["properties"] == {"title": {"type": "string"}, "pages": {"type": "integer"}}
        result = await node.request(CallTool(name="newest"), ToolResult, to="shelf")
        assert structured_content(result, newest) == {"title": "Momo", "pages": 300}

    simulated(scenario)
    with pytest.raises(DefinitionError, match="with the keys title, readOnlyHint"):
        tool(annotations={"read_only": True})


def test_an_agent_that_dies_affects_only_its_call_and_is_forgotten() -> None:
    async def scenario(sim: Simulation) -> None:
        talker = Talker()
        await sim.node("a", agents=[talker])
        await sim.node("b", agents=[Stuck()])
        (stuck,) = await find(talker.ctx)
        call = asyncio.ensure_future(stuck.call("{}", talker.ctx))
        await sim.sleep(1)
        sim.crash("b")
        began = sim.now()
        assert (await call).startswith("wait of agent stuck failed: ")
        assert sim.now() - began < 10
        assert await find(talker.ctx) == []
        began = sim.now()
        assert await find(talker.ctx) == []
        assert sim.now() - began < 0.1

    simulated(scenario)


def test_a_cancelled_call_ends_the_other_agents_work() -> None:
    async def scenario(sim: Simulation) -> None:
        talker = Talker()
        await sim.node("a", agents=[talker])
        await sim.node("b", agents=[Stuck()])
        (stuck,) = await find(talker.ctx)
        Stuck.ended = False
        call = asyncio.ensure_future(stuck.call("{}", talker.ctx))
        await sim.sleep(1)
        call.cancel()
        await sim.until(lambda: Stuck.ended, timeout_s=5)

    simulated(scenario)


def test_agents_that_start_later_are_found() -> None:
    async def scenario(sim: Simulation) -> None:
        talker = Talker()
        await sim.node("a", agents=[talker])
        assert await find(talker.ctx) == []
        await sim.node("b", agents=[Mirror()])
        assert [found.offer.name for found in await find(talker.ctx)] == ["name"]

    simulated(scenario)
