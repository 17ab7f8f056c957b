"""A turn, with functions as models, in a simulation."""

import asyncio
import json
from typing import ClassVar

import pytest

from agentbus import Agent, DeadlineExceeded, HandlerFailed, rpc
from agentbus.conversations import Ask, Budget, Model, Part, tool
from agentbus.errors import BudgetExceeded
from agentbus.testing import Simulation


def called(name, **arguments):
    return {"id": f"call-{name}", "type": "function", "function": {"name": name, "arguments": json.dumps(arguments)}}


async def scripted(messages, tools):
    """Looks things up, and then says what it has found."""
    results = [each["content"] for each in messages if each["role"] == "tool"]
    questions = [each["content"] for each in messages if each["role"] == "user"]
    if len(results) < 2 * len(questions):
        yield called("lookup", query=questions[-1])
        yield called("count", words=questions[-1])
        return
    yield f"{len(questions)}: "
    yield results[-2]


async def endless(messages, tools):
    yield called("lookup", query="again")


class Library(Agent):
    """Knows books."""

    @tool
    async def count(self, words: str) -> int:
        """Counts words."""
        return len(words.split())


class Assistant(Agent):
    model = Model(scripted)

    @tool
    async def lookup(self, query: str) -> str:
        """Finds facts."""
        return f"facts about {query}"

    @rpc(Ask, Part)
    async def chat(self, ask, ctx):
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text, tools=[self.lookup, *ctx.tools("books")]):
                yield part


class Endless(Assistant):
    model = Model(endless)


async def answer(node, text, to="assistant", session="anna"):
    async with node.stream(Ask(text=text, session=session), Part, to=to, timeout_s=60) as parts:
        return [part async for part in parts]


def test_turn_calls_its_own_tools_and_those_of_others_and_remembers():
    async def scenario(sim):
        await sim.node("one", agents=[Assistant()])
        await sim.node("two", agents=[Library()])
        client = await sim.node("client")
        first = await answer(client, "old boats")
        await sim.stop("one")
        await sim.node("three", agents=[Assistant()])  # another process
        return first, await answer(client, "maps")

    first, second = Simulation(seed=1).run(scenario)
    assert [part.tool for part in first if part.tool] == ["lookup", "count"]
    assert "".join(part.text for part in first) == "1: facts about old boats"
    assert "".join(part.text for part in second) == "2: facts about maps"


def test_model_that_calls_tools_without_end_is_stopped():
    async def scenario(sim):
        node = await sim.node("one", agents=[Endless()])
        await answer(node, "anything", to="endless")

    with pytest.raises(HandlerFailed, match="ModelFailed: the model has called tools 32 times in a row"):
        Simulation(seed=1).run(scenario)


def test_questions_without_a_session_do_not_know_one_another():
    async def scenario(sim):
        node = await sim.node("one", agents=[Assistant(), Library()])
        return [await answer(node, text, session="") for text in ("boats", "maps")]

    answers = Simulation(seed=1).run(scenario)
    assert ["".join(part.text for part in each) for each in answers] == ["1: facts about boats", "1: facts about maps"]


class Thrifty(Assistant):
    model = Model(scripted, budget=Budget("thrifty", calls=3, per="team"))


def test_call_beyond_the_budget_is_not_made():
    async def scenario(sim):
        node = await sim.node("one", agents=[Thrifty(), Library()])
        await answer(node, "boats", to="thrifty")  # two calls of the model
        await answer(node, "maps", to="thrifty")

    with pytest.raises(BudgetExceeded):
        Simulation(seed=1).run(scenario)


class Lasting(Agent):
    """Its turns outlive its process. Counts what it pays for."""

    asked: ClassVar[list[int]] = []
    looked: ClassVar[list[str]] = []
    nodes: ClassVar[list[str]] = []

    async def answers(messages, tools):  # noqa: N805
        Lasting.asked.append(len(messages))
        if messages[-1]["role"] == "user":
            yield called("lookup", query=messages[-1]["content"])
            return
        for word in ("here ", "are ", messages[-1]["content"]):
            await asyncio.sleep(0.5)
            yield word

    model = Model(answers)

    @tool
    async def lookup(self, query: str) -> str:
        """Finds facts."""
        Lasting.looked.append(query)
        await asyncio.sleep(1.0)
        return f"facts about {query}"

    @rpc(Ask, Part, durable=True)
    async def chat(self, ask, ctx):
        self.nodes.append(ctx.node)
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text, tools=[self.lookup]):
                yield part


@pytest.mark.parametrize("after_s", [0.5, 1.2, 1.8, 2.3])
def test_durable_turn_goes_on_in_another_process(after_s):
    for noted in (Lasting.asked, Lasting.looked, Lasting.nodes):
        noted.clear()

    async def scenario(sim):
        await sim.node("one", agents=[Lasting()])
        await sim.node("two", agents=[Lasting()])
        client = await sim.node("client")
        parts = []
        try:
            async with client.stream(Ask(text="boats", session="anna"), Part, to="lasting") as first:
                crash = asyncio.create_task(crash_later(sim))
                async for part in first:
                    parts.append(part)
        except DeadlineExceeded:
            pass
        await crash
        async with client.follow(first.id, Part, after=len(parts)) as rest:
            return parts + [part async for part in rest]

    async def crash_later(sim):
        await sim.sleep(after_s)
        sim.crash(Lasting.nodes[0])

    parts = Simulation(seed=1).run(scenario)
    assert "".join(part.text for part in parts).endswith("here are facts about boats")
    assert len(set(Lasting.nodes)) == 2
    assert set(Lasting.asked) == {1, 3}  # messages: none was added twice
    assert len(Lasting.asked) + len(Lasting.looked) <= 4  # one step was done again
