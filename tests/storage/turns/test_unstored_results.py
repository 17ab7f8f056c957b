"""A step returns before its result is stored, but nothing that its turn sends can overtake that result."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from agentbus import Agent, Message, cooperative, on, rpc
from agentbus._turns import _journal_writer
from agentbus._turns._journal_store import JournalStore
from agentbus.agents._handler_context import bus_of
from agentbus.errors import ConfigurationError
from tests.entities.journal import simulated

RESULT = "the result"
SLOW_S = 0.8


class Start(Message, package="tests.unstored"):
    pass


class Note(Message, package="tests.unstored"):
    text: str = ""


class Order(Message, package="tests.unstored"):
    pass


class Record(Message, package="tests.unstored"):
    pass


class Witness(Agent):
    def __init__(self, see):
        super().__init__()
        self.see = see

    @on(Note)
    async def live(self, note, ctx):
        self.see(note.text)

    @on(Record, durable="records")
    async def stored(self, record, ctx):
        self.see()

    @rpc(Order, Note)
    async def answer(self, order, ctx):
        self.see()
        return Note()

    @rpc(Start, Note)
    async def speak(self, start, ctx) -> AsyncIterator[Note]:
        self.see()
        yield Note()

    @cooperative(Record, Note)
    async def work(self, record, ctx):
        self.see()
        return Note()

    @work.cost
    def cost(self, record):
        return 1.0

    @rpc(Note, Note, durable=True, signals=[Order])
    async def turn(self, note, ctx):
        if note.text == "waits":
            await ctx.receive(Order)
        else:
            self.see()
        return Note()


class Shop(Agent):
    def __init__(self, then):
        super().__init__()
        self.then = then

    @rpc(Start, Note, durable=True)
    async def sell(self, start, ctx) -> AsyncIterator[Note]:
        await ctx.step("choose", str.lower, RESULT.upper())
        if isinstance(chunk := await self.then(ctx), Note):
            yield chunk
            await asyncio.sleep(SLOW_S)


async def read(opening):
    async with opening as parts:
        _ = [part async for part in parts]


async def without_await(ctx):
    ctx.publish(Note())


async def from_task(ctx):
    await asyncio.create_task(ctx.publish(Note()))


async def from_graph(ctx):
    with ctx.replaying("node"):
        await ctx.publish(Record(), durable=True)


async def fail(ctx):
    raise KeyError


def waiting(ctx):
    return ctx.turn(Witness.turn, to="witness", id="waits")


MESSAGES = {
    "live event": lambda ctx: ctx.publish(Note()),
    "spread event": lambda ctx: ctx.publish(Note(), spread=True),
    "plain event": lambda ctx: ctx.publish(Note(), plain=True, subject="plain"),
    "event without await": without_await,
    "event from a task": from_task,
    "event to an agent": lambda ctx: ctx.send(Note(), to="witness"),
    "durable event": lambda ctx: ctx.publish(Record(), durable=True),
    "event of a framework": from_graph,
    "request": lambda ctx: ctx.request(Order(), Note, to="witness"),
    "gather": lambda ctx: ctx.gather(Order(), Note, to=["witness"]),
    "stream": lambda ctx: read(ctx.stream(Start(), Note, to="witness")),
    "streams": lambda ctx: read(ctx.stream_all(Start(), Note, to=["witness"])),
    "job": lambda ctx: ctx.negotiate(Record(), Note),
    "submit": lambda ctx: ctx.submit(Witness.turn, Note(), to="witness"),
    "signal": lambda ctx: waiting(ctx).signal(Order()),
    "cancel": lambda ctx: waiting(ctx).cancel(),
}
REPLIES = {"chunk": lambda _: asyncio.sleep(0, Note()), "end": lambda _: asyncio.sleep(0), "error": fail}


@pytest.fixture
def events(monkeypatch):
    """What has happened, in its order. The write with the step's result is slow."""

    async def slowly(write):
        has_result = RESULT.encode() in write.changes[0].value and "stored" not in happened
        if has_result:
            await asyncio.sleep(SLOW_S)
        await decide(write)
        if has_result:
            happened.append("stored")

    happened, decide = [], _journal_writer._decide
    monkeypatch.setattr(_journal_writer, "_decide", slowly)
    return happened


async def sell(sim, events, then, *, sees_reply=False):
    def see(text=""):
        events.append(text or "seen")

    client = await sim.node("client", agents=[Witness(see)])
    client.transport.subscribe("plain", lambda *_: see())
    await sim.node("host", agents=[Shop(then)])
    other = await client.submit(Witness.turn, Note(text="waits"), to="witness", id="waits")
    ending = asyncio.create_task(other.result())
    ending.add_done_callback(lambda _: ending.cancelled() or (ending.exception(), see()))
    async with client.stream(Start(), Note, to="shop") as parts:
        await asyncio.gather(anext(parts), return_exceptions=True)
        if sees_reply:
            see()
        await sim.sleep(5)
    ending.cancel()
    return events


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("kind", [*MESSAGES, *REPLIES])
@simulated
async def test_output_follows_the_result(sim, events, kind):
    assert await sell(sim, events, (MESSAGES | REPLIES)[kind], sees_reply=kind in REPLIES) == ["stored", "seen"]


@pytest.mark.parametrize("name", ["choose", "other"])
@simulated
async def test_next_step_follows_the_result(sim, events, name):
    assert await sell(sim, events, lambda ctx: ctx.step(name, lambda: events.append("step"))) == ["stored", "step"]


@simulated
async def test_accusation_follows_the_result(sim, events):
    async def then(ctx):
        with pytest.raises(ConfigurationError):  # The node has no reproducer.
            await ctx.accuse("witness", "lying")
        events.append("checked")

    assert await sell(sim, events, then) == ["stored", "checked"]


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@simulated
async def test_delayed_events_keep_their_order_and_their_content(sim, events):
    async def then(ctx):
        note = Note(text="first")
        ctx.publish(note)
        note.text = "second"
        ctx.publish(note)
        await ctx.facts.journal.stored()  # The handler continues before the delayed events.
        await ctx.publish(Note(text="third"))

    assert await sell(sim, events, then) == ["stored", "first", "second", "third"]


@simulated
async def test_event_is_not_sent_if_the_result_is_refused(sim, events):
    async def then(ctx):
        publishing = asyncio.gather(ctx.publish(Note()), return_exceptions=True)
        await (await bus_of(ctx).shared(JournalStore).journal(ctx.me, ctx.message_id)).cancel()
        await asyncio.shield(publishing)

    assert await sell(sim, events, then) == []
