"""Mistakes with answers in parts and with lifespans are named in the error, with what to write instead."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Any

import pytest
from google.protobuf.wrappers_pb2 import Int64Value, StringValue

from agentbus import Agent, Context, DeadlineExceeded, HandlerFailed, Node, lifespan, lowest_bid, rpc
from agentbus.errors import (
    Closed,
    ConfigurationError,
    DefinitionError,
    SchemaMismatch,
    StorageFailed,
    SubjectError,
    TooFewReplies,
)
from agentbus.testing import NotSimulated, Simulation

WORD = StringValue(value="x")
COUNT = Int64Value(value=3)


class Writer(Agent):
    """Says so many words."""

    @rpc(Int64Value, StringValue)
    async def write(self, count: Int64Value, ctx: Context) -> AsyncIterator[StringValue]:
        for number in range(count.value):
            yield StringValue(value=f"w{number}")


def misjoined(parts: Sequence[StringValue]) -> Any:
    return "".join(part.value for part in parts)


class Careless(Agent):
    """Joins to the wrong type."""

    @rpc(Int64Value, StringValue, join=misjoined)
    async def write(self, count: Int64Value, ctx: Context) -> AsyncIterator[StringValue]:
        yield StringValue(value="w")


VERBS = ("request", "gather", "stream", "stream_all")


@pytest.mark.parametrize("verb", VERBS)
@pytest.mark.parametrize(
    ("given", "text"),
    [
        ((Writer.write,), "Writer.write takes google.protobuf.Int64Value, not nothing: write {}(Writer.write, Int64"),
        ((Writer.write, WORD), "not StringValue: write {}(Writer.write, Int64Value(...))"),
        ((COUNT,), "{}: the type of the answer is missing. Write {}(Int64Value(...), ReplyType)"),
        ((Int64Value, StringValue), "{} takes (message, ReplyType) or (Agent.method, message), not ("),
    ],
)
async def test_a_missing_argument_is_named_with_the_method_that_was_called(
    verb: str, given: tuple[Any, ...], text: str
) -> None:
    async with Node("memory://", agents=[Writer()]) as node:
        with pytest.raises(DefinitionError, match=re.escape(text.format(verb, verb))):
            await getattr(node, verb)(*given, to="writer")


@pytest.mark.parametrize(
    ("words", "text"),
    [
        ({"to": "writer", "timeout": 5}, "unknown argument timeout: did you mean 'timeout_s'?"),
        ({"to": "writer", "idle": 5}, "unknown argument idle: did you mean 'idle_s'?"),
        ({"to": "writer", "zebra": 5}, "unknown argument zebra: use award, budget, idle_s, timeout_s, to"),
        ({"to": "writer", "deadline_s": 5}, "deadline_s= is only for jobs. Add award=lowest_bid()"),
        ({"to": "writer", "award": lowest_bid()}, "award= chooses the agent, so it cannot be combined with to="),
    ],
)
async def test_an_unknown_argument_of_stream_is_named(words: dict[str, Any], text: str) -> None:
    async with Node("memory://") as node:
        with pytest.raises(ConfigurationError, match=re.escape(text)):
            node.stream(COUNT, StringValue, **words)


@pytest.mark.parametrize("verb", ["request", "stream"])
async def test_one_name_is_asked_and_several_elsewhere(verb: str) -> None:
    async with Node("memory://", agents=[Writer()]) as node:
        with pytest.raises(SubjectError, match=r"write one name here, and use `gather` or `stream_all` for several"):
            async with getattr(node, verb)(COUNT, StringValue, to=["writer"]):
                pass


@pytest.mark.parametrize("verb", ["gather", "stream_all"])
@pytest.mark.parametrize(
    ("to", "text"),
    [
        (Writer(), 'not an instance of Writer: write to="writer"'),
        (Writer, 'not the class Writer: write to="writer"'),
        ([Writer()], 'not an instance of Writer: write to="writer"'),
        (3, "to=3 is not the name of an agent"),
        (b"writer", "to=b'writer' is not the name of an agent"),
        ([["writer"]], "to=['writer'] is not the name of an agent"),
    ],
)
async def test_several_recipients_are_named_in_text(verb: str, to: object, text: str) -> None:
    async with Node("memory://", agents=[Writer()]) as node:
        with pytest.raises(SubjectError, match=re.escape(text)):
            await getattr(node, verb)(COUNT, StringValue, to=to)


@pytest.mark.parametrize("verb", ["stream", "stream_all"])
async def test_an_answer_in_parts_is_not_awaited(verb: str) -> None:
    async with Node("memory://", agents=[Writer()]) as node:
        with pytest.raises(DefinitionError, match=rf"write `async with node.{verb}\(\.\.\.\) as answers?:`"):
            await getattr(node, verb)(COUNT, StringValue, to="writer")


@pytest.mark.parametrize("verb", ["stream", "stream_all"])
async def test_an_answer_is_not_read_after_its_block(verb: str) -> None:
    async with Node("memory://", agents=[Writer()]) as node:
        async with getattr(node, verb)(COUNT, StringValue, to="writer") as answer:
            await anext(answer)
        for _ in range(2):
            with pytest.raises(Closed, match=rf"within its block: write `async with node.{verb}\("):
                await anext(answer)
        async with getattr(node, verb)(COUNT, StringValue, to="writer") as answer:
            assert len([part async for part in answer]) == 3
        assert [part async for part in answer] == [], "it had come to its end"


async def test_a_reader_in_another_task_hears_that_the_block_has_ended() -> None:
    class Silent(Agent):
        @rpc(Int64Value, StringValue)
        async def write(self, count: Int64Value, ctx: Context) -> AsyncIterator[StringValue]:
            await asyncio.Event().wait()
            yield WORD

    async with Node("memory://", agents=[Silent()]) as node:
        async with node.stream(COUNT, StringValue, to="silent") as answer:
            reading = asyncio.ensure_future(anext(answer))
            await asyncio.sleep(0)
        with pytest.raises(Closed, match="within its block"):
            await reading


async def test_a_gather_of_answers_in_parts_names_stream() -> None:
    async with Node("memory://", agents=[Writer()]) as node:
        with pytest.raises(SchemaMismatch, match="ask it by `stream`"):
            await node.gather(COUNT, StringValue, to=["writer"])
        found = await node.gather(COUNT, StringValue, to=["writer", "nobody"])
        assert not found
        assert set(found.failures) == {"writer", "nobody"}
        with pytest.raises(TooFewReplies):
            await node.gather(COUNT, StringValue, to=["writer"], at_least=1)


async def test_a_wrong_join_is_named() -> None:
    async with Node("memory://", agents=[Careless()]) as node:
        with pytest.raises(HandlerFailed, match=r"the function join= of write returned a str, .*`return StringValue"):
            await node.request(COUNT, StringValue, to="careless")


async def stream_all_of(ctx: Context) -> None:
    async with ctx.stream_all(COUNT, StringValue, to="writer") as answers:
        _ = [part async for part in answers]


async def stream_of(ctx: Context) -> None:
    async with ctx.stream(COUNT, StringValue, to="writer") as answer:
        _ = [part async for part in answer]


async def read_one(ctx: Context) -> None:
    async with ctx.stream(WORD, StringValue, to="slow") as answer:
        await anext(answer)


LATER: dict[str, Callable[[Context], Awaitable[Any]]] = {
    "request": lambda ctx: ctx.request(WORD, StringValue, to="slow"),
    "gather": lambda ctx: ctx.gather(WORD, StringValue, to="slow"),
    "delegate": lambda ctx: ctx.delegate(WORD, StringValue),
    "request plain": lambda ctx: ctx.request(WORD, StringValue, to="slow", plain=True),
    "publish durable": lambda ctx: ctx.publish(WORD, durable=True),
    "stream": stream_of,
    "stream_all": stream_all_of,
}


class Slow(Agent):
    """Keeps the context of a request, and answers other requests never."""

    kept: Context

    @rpc(Int64Value, Int64Value)
    async def keep(self, ask: Int64Value, ctx: Context) -> Int64Value:
        self.kept = ctx
        return ask

    @rpc(StringValue, StringValue)
    async def never(self, ask: StringValue, ctx: Context) -> StringValue:
        await asyncio.Event().wait()
        return ask


@pytest.mark.parametrize("verb", LATER)
def test_a_call_after_the_answer_says_whose_time_is_over(verb: str) -> None:
    async def scenario(sim: Simulation) -> None:
        slow = Slow()
        node = await sim.node("a", agents=[slow, Writer()])
        await node.request(COUNT, Int64Value, to="slow", timeout_s=2.0)
        await sim.sleep(3.0)
        kind = StorageFailed if verb == "publish durable" else DeadlineExceeded
        with pytest.raises(kind, match=r"own deadline has passed \(ctx.deadline_s\). For work after the reply"):
            await LATER[verb](slow.kept)

    Simulation().run(scenario)


def test_a_call_that_the_callers_own_deadline_ends_says_so() -> None:
    async def scenario(sim: Simulation) -> None:
        slow = Slow()
        node = await sim.node("a", agents=[slow])
        await node.request(COUNT, Int64Value, to="slow", timeout_s=2.0)
        ctx = slow.kept
        with pytest.raises(DeadlineExceeded) as short:
            await ctx.request(WORD, StringValue, to="slow", timeout_s=0.5)
        assert "ctx.deadline_s" not in str(short.value)
        found = await ctx.gather(WORD, StringValue, to="slow", timeout_s=0.5)
        assert "ctx.deadline_s" not in str(found.failures["slow"])
        found = await ctx.gather(WORD, StringValue, to="slow")
        assert "ctx.deadline_s" in str(found.failures["slow"])
        await node.request(COUNT, Int64Value, to="slow", timeout_s=2.0)
        ctx = slow.kept
        for ask in (LATER["request"], read_one):
            with pytest.raises(DeadlineExceeded) as raised:
                await ask(ctx)
            assert str(raised.value).count("ctx.deadline_s") == 1
            await node.request(COUNT, Int64Value, to="slow", timeout_s=2.0)
            ctx = slow.kept

    Simulation().run(scenario)


def test_a_node_that_is_made_in_a_simulation_names_the_simulations_own() -> None:
    async def scenario(sim: Simulation) -> None:
        async with Node("embedded://never"):
            pass

    with pytest.raises(NotSimulated, match=r"await sim\.node\("):
        Simulation().run(scenario)


def test_a_lifespan_that_returns_says_what_to_write() -> None:
    class Opener(Agent):
        @lifespan
        async def serve(self, ctx: Context) -> None:
            self.server = "open"

    async def scenario(sim: Simulation) -> None:
        await (await sim.node("a", agents=[Opener()])).run()

    sim = Simulation()
    sim.run(scenario)
    (told,) = [entry for entry in sim.logs if entry["level"] == "warning"]
    assert told["behavior"] == "serve"
    assert "write `yield` after opening" in told["event"]
    assert "`await server.serve_forever()`" in told["event"]
