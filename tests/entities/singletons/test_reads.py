"""Read-only methods, streaming replies and durable turns only read a checkpointed agent's committed state."""

import asyncio

import pytest

from agentbus import Agent, Context, HandlerFailed, Message, Refused, on, rpc
from agentbus.errors import DefinitionError
from agentbus.storage import CheckpointedAgent
from tests.entities.journal import simulated

from .ledger import LARGE, Add, Book, Entries, Ledger, Look, Peek, add, book, failing, restarts, start, texts


class Watch(Message, package="ledger"):
    change: str = ""


class Relay(Message, package="ledger"):
    is_read: bool


async def slowly(agent, text, ctx):
    await asyncio.sleep(2)


@pytest.mark.parametrize("padding", [0, LARGE])
@simulated
async def test_read_only_method_answers_at_once_without_uncommitted_changes(sim, padding):
    node = await start(sim, "a", Ledger(slowly, padding))
    for committed in ([], ["x"]):
        adding = asyncio.create_task(add(node, "x"))
        await sim.sleep(1)
        asked_s = sim.now()
        assert await texts(node, Peek) == committed
        assert sim.now() - asked_s < 0.1
        await adding
        assert await texts(node, Peek) == [*committed, "x"]


@simulated
async def test_read_only_method_answers_while_an_event_blocks_the_agent(sim):
    node = await start(sim, "a", Ledger(failing("bad", times=4)))
    await book(node, "one", "bad", "two")
    await sim.sleep(0.5)
    assert await texts(node, Peek) == ["one"]
    assert await texts(node) == ["one", "bad", "two"]


def change(agent, how):
    if how == "assign":
        agent.polls += 1
    elif how == "in place":
        agent.texts.append("lost")


class Reading(Ledger):
    @rpc(Watch, Entries, read_only=True)
    async def watch(self, watch: Watch, ctx: Context) -> Entries:
        self.calls.append("watch")
        change(self, watch.change)
        return self.entries()


class Streaming(Ledger):
    @rpc(Watch, Entries, join=lambda chunks: chunks[-1])
    async def watch(self, watch: Watch, ctx: Context):
        self.calls.append("watch")
        yield self.entries()
        change(self, watch.change)


class Turning(Ledger):
    @rpc(Watch, Entries, durable=True)
    async def watch(self, watch: Watch, ctx: Context) -> Entries:
        self.calls.append("watch")
        change(self, watch.change)
        return self.entries()


@pytest.mark.parametrize("how", ["assign", "in place"])
@pytest.mark.parametrize("kind", [Reading, Streaming, Turning])
@simulated
async def test_change_beside_the_transactions_fails_and_is_seen_by_nobody(sim, kind, how):
    node = await start(sim, "a", agent := kind())
    await add(node, "one")
    with pytest.raises(HandlerFailed, match="may only read its state"):
        await node.request(Watch(change=how), Entries, to="ledger")
    assert (await node.request(Watch(), Entries, to="ledger")).texts == ["one"] == await texts(node)
    assert (agent.polls, agent.calls[:2]) == (0, ["one", "watch"])


@simulated
async def test_stream_follows_the_commits_and_blocks_no_handler(sim):
    class Following(Ledger):
        @rpc(Watch, Entries)
        async def watch(self, watch: Watch, ctx: Context):
            for _ in range(3):
                yield self.entries()
                await asyncio.sleep(1.5)

    node = await start(sim, "a", Following(slowly))
    adding = asyncio.create_task(add(node, "x"))
    async with node.stream(Watch(), Entries, to="ledger") as chunks:
        assert [list(each.texts) async for each in chunks] == [[], [], ["x"]]
    await adding


@simulated
async def test_turn_changes_the_state_once_through_a_request_to_its_agent(sim):
    class Workflow(Ledger):
        @rpc(Watch, Entries, durable=True)
        async def watch(self, watch: Watch, ctx: Context) -> Entries:
            await ctx.request(Add(text="step"), Entries, to=ctx.me)
            await asyncio.sleep(2)
            return self.entries()

    web = await sim.node("web")
    await start(sim, "a", Workflow())
    await start(sim, "b", Workflow())
    turn = asyncio.create_task(web.request(Watch(), Entries, to="ledger", timeout_s=120))
    await sim.sleep(1)
    sim.crash("a")
    assert (await turn).texts == ["step"] == await texts(web)


@simulated
async def test_read_fails_if_restore_would_overwrite_the_live_state(sim):
    store = {"text": ""}

    class Outside(CheckpointedAgent):
        def __init__(self, store):
            self.store = store

        def snapshot(self):
            return self.store["text"].encode()

        def restore(self, state):
            self.store["text"] = state.decode()

        @rpc(Add, Entries)
        async def add(self, add: Add, ctx: Context) -> Entries:
            self.store["text"] += add.text
            await asyncio.sleep(2)
            return Entries(texts=[self.store["text"]])

        @rpc(Peek, Entries, read_only=True)
        async def peek(self, _: Peek, ctx: Context) -> Entries:
            return Entries(texts=[self.store["text"]])

    node = await start(sim, "a", Outside(store))
    adding = asyncio.create_task(add(node, "x"))
    await sim.sleep(1)
    with pytest.raises(HandlerFailed, match="committed state cannot be read"):
        await node.request(Peek(), Entries, to="ledger")
    with pytest.raises(HandlerFailed):
        await adding
    assert len(restarts(sim)) == 1


class Current(Ledger):
    @rpc(Peek, Entries, read_only=True)
    async def peek(self, _: Peek, ctx: Context) -> Entries:
        await ctx.caught_up()
        return self.entries()

    @rpc(Look, Entries)
    async def look(self, _: Look, ctx: Context) -> Entries:
        await ctx.caught_up()
        return self.entries()


@pytest.mark.parametrize("ask", [Look, Peek])
@simulated
async def test_caught_up_waits_for_the_backlog_of_a_takeover(sim, ask):
    web = await sim.node("web")
    await book(web, "one", "two")
    await start(sim, "a", Current(lambda agent, text, ctx: asyncio.sleep(1)))
    assert await texts(web, ask) == ["one", "two"]


class Relaying(Agent):
    @rpc(Relay, Entries)
    async def relay(self, relay: Relay, ctx: Context) -> Entries:
        return await ctx.request(Peek() if relay.is_read else Look(), Entries, to="ledger")


class RelayingSingleton(Ledger):
    relay = vars(Relaying)["relay"]


@pytest.mark.parametrize("relay", [None, Relaying, RelayingSingleton])
@pytest.mark.parametrize("is_read", [False, True])
@simulated
async def test_cycle_of_calls_fails_at_once_unless_it_only_reads(sim, relay, is_read):
    results = []

    async def call_back(agent, text, ctx):
        began_s = sim.now()
        message, to = (Relay(is_read=is_read), "relay") if relay else (Peek() if is_read else Look(), "ledger")
        try:
            results.append(list((await ctx.request(message, Entries, to=to)).texts))
        except Refused as error:
            results.append("cycle" in str(error))
        assert sim.now() - began_s < 0.1

    web = await sim.node("web", agents={"relay": relay()} if relay else {})
    await book(web, "one")
    await start(sim, "a", Current(call_back))
    await sim.sleep(1)
    assert results == [[] if is_read else True]


@pytest.mark.parametrize(
    "decorator", [on(Book, durable="x", concurrency=2), on(Book, concurrency=2), rpc(Look, Look, concurrency=2)]
)
def test_explicit_concurrency_of_a_transaction_is_refused(decorator):
    async def handle(self, message, ctx):
        return message

    with pytest.raises(DefinitionError, match=r"read_only=True.*Entity"):
        type("Wrong", (CheckpointedAgent,), {"handle": decorator(handle)})
