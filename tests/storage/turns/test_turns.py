"""Durable turns as their users see them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Any

import pytest

from agentbus import Agent, Context, Node, rpc
from agentbus.errors import ConfigurationError, DefinitionError, HandlerFailed, PayloadTooLarge, SubjectError
from agentbus.storage.turns import TurnNotFound, step_in_pieces
from agentbus.testing import Simulation

from .world import Ask, Books, Clerk, Part, whole


def joined(parts: Sequence[Part]) -> Part:
    return Part(text=" ".join(part.text for part in parts))


def identity(value: Any) -> Any:
    return value


class Worker(Agent):
    """Does what it is asked to."""

    def __init__(self, done: list[str]) -> None:
        self.done = done

    @rpc(Ask, Part, durable=True, join=joined)
    async def work(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        yield Part(text=ask.text)
        match ask.text:
            case "fail":
                raise ValueError("no")
            case "catch":
                for _ in range(2):
                    try:
                        await ctx.step("count", self.fail)
                    except HandlerFailed as error:
                        yield Part(text=str(error))
            case "values":
                values: list[Any] = [None, b"raw", "é", {"a": [1, 2.5]}, (True,), Part(text="x"), object()]
                for value in values:
                    kept = await ctx.step("keep", identity, value)
                    yield kept if isinstance(kept, Part) else Part(text=repr(kept))
            case "large":
                await ctx.step("read", lambda: "x" * (2 << 20))
            case "wait":
                try:
                    await ctx.step("wait", asyncio.sleep, 1000.0)
                except asyncio.CancelledError:
                    self.done.append(f"cancelled at {ctx.now():.0f}")
                    raise
            case "ignore":
                try:
                    await ctx.step("wait", asyncio.sleep, 1000.0)
                except asyncio.CancelledError:
                    self.done.append("ignored")
                await ctx.step("go on", identity, 1)
                self.done.append("gone on")
            case _:
                pass

    def fail(self) -> None:
        self.done.append("failed")
        raise KeyError("count")

    @rpc(Part, Part)
    async def plain(self, part: Part, ctx: Context) -> AsyncIterator[Part]:
        yield Part(text=await ctx.step("upper", part.text.upper))
        async for letter in step_in_pieces(ctx, "letters", self.letters, part.text):
            yield Part(text=letter)

    async def letters(self, text: str) -> AsyncIterator[str]:
        for letter in text:
            yield letter


async def ask(node: Node, text: str) -> list[str]:
    async with node.stream(Worker.work, Ask(text=text), to="worker") as answer:
        return [part.text async for part in answer]


async def test_an_answer_comes_as_others_do(url: str) -> None:
    async with Node(url, agents=[Worker([]), Clerk(Books())]) as node:
        assert await ask(node, "hello") == ["hello"]
        assert (await node.request(Worker.work, Ask(text="hello"), to="worker")).text == "hello"
        async with node.stream(Worker.plain, Part(text="ab"), to="worker") as answer:
            assert [part.text async for part in answer] == ["AB", "a", "b"]


async def test_an_answer_is_read_from_any_part_on(url: str) -> None:
    async with Node(url, name="hall", agents=[Worker([])]) as node, Node(url) as other:
        async with node.stream(Worker.work, Ask(text="values"), to="worker") as answer:
            parts = ["values", "None", "b'raw'", "'é'", "{'a': [1, 2.5]}", "[True]", "x"]
            assert [(await anext(answer)).text for _ in parts] == parts
        for after in range(len(parts) + 2):
            got = list[str]()
            async with other.follow(answer.id, Part, after=after) as again:
                for _ in parts[after:]:
                    got.append((await anext(again)).text)
                with pytest.raises(HandlerFailed, match="cannot be stored: object"):
                    await anext(again)
            assert got == parts[after:]


async def test_errors_end_a_turn_and_are_kept(url: str) -> None:
    done = list[str]()
    async with Node(url, agents=[Worker(done)]) as node:
        async with node.stream(Worker.work, Ask(text="fail"), to="worker") as answer:
            assert (await anext(answer)).text == "fail"
            with pytest.raises(HandlerFailed, match="ValueError: no"):
                await anext(answer)
        async with node.follow(answer.id, Part, after=1) as again:
            with pytest.raises(HandlerFailed, match="ValueError: no"):
                await anext(again)
        assert await ask(node, "catch") == ["catch", *["KeyError: 'count'"] * 2]
        assert done == ["failed"] * 2
        with pytest.raises(PayloadTooLarge, match=r"Put it into ctx\.content"):
            await ask(node, "large")


@pytest.mark.parametrize("seed", range(4))
def test_cancelling_ends_a_turn_wherever_it_runs(seed: int) -> None:
    done = list[str]()

    async def scenario(sim: Simulation) -> None:
        await sim.node("one", agents=[Worker(done)])
        client = await sim.node("client")
        async with client.stream(Worker.work, Ask(text="wait"), to="worker") as answer:
            await anext(answer)
            await sim.node("two", agents=[Worker(done)])
            await sim.sleep(1.0)
            await client.cancel(answer.id)  # any of the nodes does it
        await sim.sleep(3.0)
        assert len(done) == 1
        await client.cancel(answer.id)  # which changes nothing
        async with client.follow(answer.id, Part) as again:
            assert (await anext(again)).text == "wait"
            with pytest.raises(HandlerFailed, match="the turn was cancelled"):
                await anext(again)

    Simulation(seed).run(scenario)


def test_a_handler_can_not_ignore_the_end_of_its_turn() -> None:
    done = list[str]()

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("one", agents=[Worker(done)])
        async with node.stream(Worker.work, Ask(text="ignore"), to="worker") as answer:
            await anext(answer)
        await node.cancel(answer.id)
        await sim.sleep(3.0)
        assert done == ["ignored"]
        assert node.agent_statistics("worker").behaviors["work"].expired == 1

    Simulation(1).run(scenario)


@pytest.mark.slow
def test_a_process_that_stood_still_is_fenced() -> None:
    books = Books()

    async def scenario(sim: Simulation) -> None:
        await sim.node("one", agents=[Clerk(books)])
        buyer = await sim.node("buyer")
        async with buyer.stream(Clerk.sell, Ask(text="boat"), to="clerk") as answer:
            await anext(answer)
        await sim.node("two", agents=[Clerk(books)])
        sim.freeze("one")
        await sim.until(lambda: "two" in books.ran_on)  # the event may come to the frozen node again before
        sim.thaw("one")
        async with buyer.follow(answer.id, Part) as again:
            assert [part.text async for part in again] == whole("buyer", "boat")
        await sim.sleep(60.0)
        assert books.ran_on == ["one", "two"]

    Simulation(1).run(scenario)


def test_a_node_that_stops_hands_its_turns_over_at_once() -> None:
    books = Books()

    async def scenario(sim: Simulation) -> None:
        await sim.node("one", agents=[Clerk(books)], drain_s=0.1)
        buyer = await sim.node("buyer")
        async with buyer.stream(Clerk.sell, Ask(text="boat"), to="clerk") as answer:
            await anext(answer)
        await sim.node("two", agents=[Clerk(books)])
        await sim.stop("one")
        began = sim.now()
        async with buyer.follow(answer.id, Part) as again:
            assert [part.text async for part in again] == whole("buyer", "boat")
        assert sim.now() - began < 3.0

    Simulation(1).run(scenario)


@pytest.mark.slow
def test_a_turn_that_kills_its_processes_ends() -> None:
    async def scenario(sim: Simulation) -> None:
        client = await sim.node("client")
        await sim.node("one", agents=[Worker([])])
        async with client.stream(Worker.work, Ask(text="wait"), to="worker") as answer:
            await anext(answer)
        for _ in range(10):
            sim.crash("one")
            await sim.restart("one")
            await sim.sleep(35.0)
        async with client.follow(answer.id, Part, after=1) as again:
            with pytest.raises(HandlerFailed, match="too many processes have died"):
                await anext(again)

    Simulation(1).run(scenario)


@pytest.mark.slow
def test_journals_are_removed_after_an_hour() -> None:
    async def scenario(sim: Simulation) -> None:
        node = await sim.node("one", agents=[Worker([])])
        async with node.stream(Worker.work, Ask(text="old"), to="worker") as answer:
            await anext(answer)
        await sim.sleep(3500.0)
        await ask(node, "new")
        async with node.follow(answer.id, Part) as again:
            assert (await anext(again)).text == "old"
        await sim.sleep(200.0)
        await ask(node, "newer")
        async with node.follow(answer.id, Part) as again:
            with pytest.raises(TurnNotFound, match="was removed"):
                await anext(again)
        with pytest.raises(TurnNotFound, match="was removed"):
            await node.cancel(answer.id)

    Simulation(1).run(scenario)


def test_a_turn_that_nobody_has_begun_is_not_found() -> None:
    async def scenario(sim: Simulation) -> None:
        node = await sim.node("one")
        async with node.follow("one:1:1", Part) as answer:
            with pytest.raises(TurnNotFound, match="'one:1:1' has not started"):
                await anext(answer)
        with pytest.raises(TurnNotFound):
            await node.cancel("one:1:1")
        with pytest.raises(SubjectError, match="is empty"):
            await node.cancel("")
        with pytest.raises(ConfigurationError, match="after=-1"):
            node.follow("one:1:1", Part, after=-1)

    Simulation(1).run(scenario)


def test_wrong_options_of_a_durable_method_are_refused() -> None:
    async def in_parts(self: Agent, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        yield Part(text="")

    with pytest.raises(DefinitionError, match="durable='id': write a function"):
        rpc(Ask, Part, durable="id")(in_parts)  # type: ignore[arg-type]  # pyright: ignore
    with pytest.raises(DefinitionError, match="leave key= out"):
        rpc(Ask, Part, durable=True, key=lambda ask: ask.text)(in_parts)


def test_a_timeout_in_a_turn_works_while_the_turn_waits_for_its_journal():
    class Flood(Agent):
        @rpc(Ask, Part, durable=True)
        async def flood(self, ask: Ask, ctx: Context):
            try:
                async with asyncio.timeout(0.1):
                    while True:
                        yield Part(text="more")
            except TimeoutError:
                yield Part(text="enough")

    async def scenario(sim):
        node = await sim.node("one", agents=[Flood()])
        sim.link(delay_s=(0.01, 0.01))
        async with node.stream(Flood.flood, Ask(text=""), to="flood") as answer:
            assert [part.text async for part in answer][-2:] == ["more", "enough"]

    Simulation(1).run(scenario)
