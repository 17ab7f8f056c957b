"""Language-model agents with a real llama-server. Run by ``make llama``.

The model has 135 million parameters, so the tests ask little of its wit. They check how agentbus and the server fit.
"""

from __future__ import annotations

import asyncio
import json
from dataclasses import dataclass
from typing import Literal

import pytest
from pydantic import BaseModel, Field

from agentbus import Agent, Context, Message, Node, rpc
from agentbus.conversations import Ask, Budget, Call, Model, Part, Said
from agentbus.errors import AgentBusError, BudgetExceeded, HandlerFailed

from .llama_server import CONTEXT, llama_server

pytestmark = pytest.mark.timeout(600)

BRIEF = "Answer in one short sentence."
ENDLESS = {"ignore_eos": True}  # a field that only llama-server knows
each_api = pytest.mark.parametrize("api", ["chat", "responses"])


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with llama_server(tmp_path_factory.mktemp("llama")) as running:
        yield running


def model_of(server, settings=None, **options):
    return Model("smol", url=server.url, key="none", settings={"temperature": 0, **(settings or {})}, **options)


def assistant(model, *, durable=False, overflow="summarize"):
    class Assistant(Agent):
        @rpc(Ask, Part, durable=durable)
        async def chat(self, ask: Ask, ctx: Context):
            async with ctx.session(ask.session, overflow=overflow) as session:
                async for part in model.talk(session, ask.text, instructions=BRIEF):
                    yield part

    return Assistant()


async def say(node, text, session="anna"):
    async with node.stream(Ask(text=text, session=session), Part, to="assistant") as answer:
        return "".join([part.text async for part in answer])


async def in_a_session(work):
    """Returns what ``work(session)`` returns in a handler."""
    results = []

    class Worker(Agent):
        @rpc(Ask, Part)
        async def run(self, ask: Ask, ctx: Context):
            async with ctx.session("") as session:
                results.append(await work(session))
            yield Part()

    async with Node("memory://llama", agents={"assistant": Worker()}) as node:
        await say(node, "")
    return results[0]


@each_api
async def test_an_answer_streams_while_the_server_writes(server, api):
    before = server.written()
    async with Node("memory://llama", agents=[assistant(model_of(server, api=api))]) as node:
        async with node.stream(Ask(text="What is the capital of France?", session="anna"), Part) as answer:
            parts = [part async for part in answer]
        assert "Paris" in "".join(part.text for part in parts)
        assert len([part for part in parts if part.text]) > 3
        assert sum(part.tokens for part in parts) > server.written() - before > 0
        assert "Rome" in await say(node, "And of Italy?")


@each_api
async def test_the_model_calls_a_tool_and_gets_its_result(server, api):
    cities = []

    async def weather(city: str) -> str:
        """Returns the weather in a city."""
        cities.append(city)
        return "snow"

    async def work(session):
        for city, result in (("Rome", "sun"), ("Lima", "fog")):  # a model of this size needs examples
            call = Call(city, "weather", json.dumps({"city": city}))
            await session.add(
                Said("user", f"What is the weather in {city}?"),
                Said("assistant", "", (call,)),
                Said("tool", result, call_id=call.id),
                Said("assistant", f"There is {result} in {city}."),
            )
        model = model_of(server, longest=100, api=api)
        return await model.ask(session, "What is the weather in Oslo?", tools=[weather])

    assert "snow" in await in_a_session(work)
    assert cities == ["Oslo"]


class Review(BaseModel):
    mood: Literal["happy", "angry"]
    stars: int = Field(ge=1, le=5)


@dataclass
class Capital:
    city: str


class Town(Message, package="tests.llama"):
    city: str


@pytest.mark.parametrize(
    ("output", "question", "fits"),
    [
        (Review, "Rate this review: What a lovely day!", lambda review: 1 <= review.stars <= 5),
        (Capital, "What is the capital of France?", lambda capital: "Paris" in capital.city),
        (Town, "What is the capital of France?", lambda town: isinstance(town.city, str)),
    ],
    ids=["pydantic", "dataclass", "message"],
)
async def test_structured_output_is_valid_at_the_first_attempt(server, output, question, fits):
    async def work(session):
        return await model_of(server, longest=100).ask(session, question, output=output), len(session.said)

    value, messages = await in_a_session(work)
    assert isinstance(value, output)
    assert fits(value)
    assert messages == 2


async def test_a_question_that_exceeds_the_context_does_not_spoil_the_session(server):
    async with Node("memory://llama", agents=[assistant(model_of(server))]) as node:
        assert "Paris" in await say(node, "What is the capital of France?")
        with pytest.raises(HandlerFailed, match="context") as raised:
            await say(node, "Read this: " + "train " * CONTEXT)
        assert raised.value.error_type == "ModelRefused"
        assert "Rome" in await say(node, "And of Italy?")


@pytest.mark.parametrize(("overflow", "context"), [("summarize", 0), ("drop_oldest", CONTEXT)])
async def test_a_conversation_goes_on_beyond_the_context(server, overflow, context):
    model = model_of(server, {"stop": ["."]}, **({"context": context} if context else {}))
    page = "The train to the sea leaves at eight. " * 32  # more than a quarter of the context
    async with Node("memory://llama", agents=[assistant(model, overflow=overflow)]) as node:
        for _ in range(5):
            assert await say(node, f"{page}When does the train leave?")


@pytest.mark.parametrize(("shared", "durable"), [(False, False), (True, False), (False, True), (True, True)])
async def test_cancelling_stops_the_server(server, shared, durable):
    model = model_of(server, ENDLESS, longest=800)
    agents = [assistant(Model(to="model"), durable=durable), model] if shared else [assistant(model, durable=durable)]
    async with Node("memory://llama", agents=agents) as node:
        async with node.stream(Ask(text="Tell a story.", session="anna"), Part, to="assistant") as answer:
            await anext(answer)
            assert (await asyncio.to_thread(server.slot))[0]
        if durable:
            await node.cancel(answer.id)
        while (slot := await asyncio.to_thread(server.slot))[0]:  # noqa: ASYNC110 - the server has no event for it
            await asyncio.sleep(0.1)
    assert slot[1] < 400


async def test_a_budget_holds_by_the_servers_own_count(server):
    tokens, longest, errors = 600, 40, []
    model = model_of(server, {**ENDLESS, "cache_prompt": False}, longest=longest, budget=Budget("day", tokens=tokens))
    written, read = server.written(), server.read()
    async with Node("memory://llama", agents=[assistant(model)]) as node:
        for number in range(20):
            with pytest.raises(AgentBusError) as raised:
                await say(node, "Tell a story.", f"user-{number}")
            errors.append(raised.value)
    cut_off = [error for error in errors if not isinstance(error, BudgetExceeded)]
    assert {error.error_type for error in cut_off} == {"AnswerCutOff"}
    assert server.written() - written == longest * len(cut_off)
    assert tokens / 3 < server.written() - written + server.read() - read <= tokens
