"""A burst of messages to a name is divided among the name's hosts, and is batched while there is only one."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator

import pytest

from agentbus import Agent, Context, Message, Node, Refused, on, rpc
from agentbus.messaging._encoding._serialization import Cause
from agentbus.messaging._pipeline._batching import MessageBatch
from agentbus.testing import Simulation


class Page(Message, package="press"):
    number: int = 0


class Book(Message, package="press"):
    number: int = 0


class Printer(Agent):
    def __init__(self) -> None:
        self.numbers: list[int] = []

    @rpc(Page, Page)
    async def page(self, page: Page, ctx: Context) -> Page:
        self.numbers.append(page.number)
        return page

    @rpc(Book, Page)
    async def book(self, book: Book, ctx: Context) -> AsyncIterator[Page]:
        self.numbers.append(book.number)
        yield Page(number=book.number)

    @on(Page)
    async def sent(self, page: Page, ctx: Context) -> None:
        self.numbers.append(page.number)


class Editor(Agent):
    @rpc(Book, Book)
    async def edit(self, book: Book, ctx: Context) -> Book:
        await burst(ctx, "request", book.number)
        return book


async def burst(sender: Node | Context, how: str, size: int) -> None:
    async def one(number: int) -> None:
        if how == "send":
            await sender.send(Page(number=number), to="printer")
        elif how == "any":
            assert (await sender.request(Page(number=number), Page)).number == number
        elif how == "stream":
            async with sender.stream(Book(number=number), Page, to="printer") as pages:
                assert [page.number async for page in pages] == [number]
        else:
            assert (await sender.request(Page(number=number), Page, to="printer")).number == number

    if how == "handler":
        await sender.request(Book(number=size), Book, to="editor")
    else:
        await asyncio.gather(*map(one, range(size)))
    await asyncio.sleep(0.1)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("size", [60, 500])
@pytest.mark.parametrize("how", ["request", "any", "stream", "send", "handler"])
def test_every_burst_is_divided_in_order(how: str, size: int) -> None:
    async def scenario(sim: Simulation) -> None:
        printers = [Printer(), Printer()]
        for name, printer in zip("ab", printers, strict=True):
            await sim.node(name, agents=[printer])
        caller = await sim.node("caller", agents=[Editor()])
        for _ in range(3):
            await burst(caller, how, size)
            assert sorted(printers[0].numbers + printers[1].numbers) == list(range(size))
            for printer in printers:
                assert len(printer.numbers) > size / 4
                assert printer.numbers == sorted(printer.numbers)
                printer.numbers.clear()

    Simulation().run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("idle", [False, True])
@pytest.mark.parametrize("how", ["request", "send"])
def test_one_host_gets_batches_and_a_new_copy_its_share_within_two_seconds(how: str, idle: bool) -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("a", agents=[Printer()])
        caller, new = await sim.node("caller"), Printer()
        frames: Counter[str] = Counter()
        await burst(caller, how, 200)
        caller.transport.subscribe("*.to.printer.press-Page", lambda *_: frames.update([how]))
        for _ in range(30):
            await burst(caller, how, 64)
        assert 30 <= frames[how] <= 2 * 30  # The first message of a burst may go ahead of the others.

        await sim.node("b", agents=[new])
        for _ in range(20):
            await burst(caller, how, 0 if idle else 64)
        new.numbers.clear()
        await burst(caller, how, 64)
        assert 16 < len(new.numbers) < 48

    Simulation().run(scenario)


def test_split_keeps_each_cause_and_trace() -> None:
    cause = Cause(message="editor:1:1", trace="first")
    batch = MessageBatch("subject", "press.Page", "editor", 1)
    for each in ("", cause, cause, "second"):
        batch.put(b"page", each)
    frames = [part.take(1, 1, 1)[0] for part in batch.split()]
    assert [list(frame.causes) for frame in frames] == [[], [(cause, 1)], [(cause, 1)], []]
    assert [list(frame.traces) for frame in frames] == [[], ["first"], ["first"], ["second"]]


@pytest.mark.slow
@pytest.mark.parametrize("idle", [False, True])
@pytest.mark.parametrize("name", ["printer", "other"])
def test_requests_to_any_agent_are_batched_until_a_second_agent_answers(name: str, idle: bool) -> None:
    async def scenario(sim: Simulation) -> None:
        first, new, frames = Printer(), Printer(), []
        await sim.node("a", agents=[first])
        caller = await sim.node("caller")
        await burst(caller, "any", 200)
        caller.transport.subscribe("*.any.press-Page", lambda *frame: frames.append(frame))
        for _ in range(30):
            await burst(caller, "any", 64)
        assert 30 <= len(frames) <= 5 * 30
        assert first.numbers[200:] == 30 * list(range(64))

        await sim.node("b", agents={name: new})
        for _ in range(20):
            await burst(caller, "any", 0 if idle else 64)
        new.numbers.clear()
        await burst(caller, "any", 64)
        assert 16 < len(new.numbers) < 48

    Simulation().run(scenario)


class Jammed(Agent):
    def __init__(self, delay_s: float) -> None:
        self.delay_s = delay_s

    @rpc(Page, Page)
    async def page(self, page: Page, ctx: Context) -> Page:
        await asyncio.sleep(self.delay_s)
        raise Refused("out of paper")


@pytest.mark.slow
@pytest.mark.parametrize("second", [Printer, lambda: Jammed(0), lambda: Jammed(60)], ids=["sound", "failing", "hung"])
def test_a_second_agent_on_the_same_node_prevents_batches(second) -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("a", agents={"first": Printer(), "second": second()})
        caller, frames = await sim.node("caller"), []
        caller.transport.subscribe("*.any.press-Page", lambda *frame: frames.append(frame))
        for _ in range(3):
            calls = [caller.request(Page(), Page, timeout_s=0.2) for _ in range(200)]
            await asyncio.gather(*calls, return_exceptions=True)
        assert len(frames) == 600

    Simulation().run(scenario)


@pytest.mark.parametrize(("pause_s", "frames"), [(0.0, 1), (0.1, 2)])
def test_first_request_joins_a_batch_only_right_after_a_burst(pause_s: float, frames: int) -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("a", agents=[Printer()])
        caller = await sim.node("caller")
        await burst(caller, "request", 200)
        for _ in range(2):
            await asyncio.sleep(pause_s)
            before = caller.bus.counters.frames_sent
            await asyncio.gather(*(caller.request(Page(), Page, to="printer") for _ in range(8)))
        assert caller.bus.counters.frames_sent - before == frames

    Simulation().run(scenario)
