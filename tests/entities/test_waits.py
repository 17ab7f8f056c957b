"""Handlers that wait for other keys are refused only if the keys form a cycle."""

import asyncio

import pytest

from agentbus import Agent, Refused, on, rpc
from tests.entities.journal import Journal, Lines, Note, Read, Ring, lines, note, published, simulated


class Slow(Agent):
    @rpc(Ring, Ring)
    async def echo(self, ring, ctx):
        await asyncio.sleep(3)
        return ring


class Following(Journal):
    """A handler reads the keys of a path, each through the previous one. The key "s" stands for `Slow`."""

    async def follow(self, path, ctx):
        await asyncio.sleep(0.1)
        if path == "s":
            await ctx.request(Ring(), Ring, to="slow")
        elif path:
            await lines(ctx, path[0], path[1:], timeout_s=60)

    @rpc(Read, Lines, key="key")
    async def read(self, read, ctx):
        await self.follow(read.text, ctx)
        return ctx.state


@pytest.mark.parametrize("copies", ["a", "ab"])
@pytest.mark.parametrize(("first", "second", "refused"), [("l", "s", 0), ("ml", "s", 0), ("l", "k", 1), ("l", "l", 1)])
@simulated
async def test_the_keys_of_one_event_are_refused_only_in_a_cycle(sim, copies, first, second, refused):
    outcomes = []

    class Transfers(Following):
        @on(Note, key="key")
        async def note(self, note, ctx):
            outcomes.extend(await asyncio.gather(self.follow(first, ctx), return_exceptions=True))

        @on(Note, key="text")
        async def other(self, note, ctx):
            outcomes.extend(await asyncio.gather(self.follow(second, ctx), return_exceptions=True))

    client = await sim.node("client", agents=[Slow()])
    for name in copies:
        await sim.node(name, agents={"journal": Transfers()})
    await sim.sleep(1)
    await note(client, "k", "l")
    await sim.sleep(5)
    assert [each and type(each) for each in outcomes] == [Refused] * refused + [None] * (2 - refused)


class Narrow(Following):
    @on(Note, key="key", concurrency=2)
    async def note(self, note, ctx):
        await self.follow(note.text, ctx)
        await self.write(note.text, ctx)


@pytest.mark.slow
@pytest.mark.parametrize("copies", ["a", "abc"])
@pytest.mark.parametrize("paths", [["p"] * 12, ["qp"] * 12, list("ABCDEFGHIJKL")], ids=["one", "indirect", "many"])
@simulated
async def test_concurrency_does_not_deadlock_keys_without_a_cycle(sim, copies, paths):
    node, *_ = [await sim.node(name, agents={"journal": Narrow()}) for name in copies]
    await sim.sleep(1)
    events = {f"child{index}": [path] for index, path in enumerate(paths)} | {path[-1]: [""] * 3 for path in paths}
    for key, texts in events.items():
        for text in texts:
            await note(node, key, text)
    await sim.sleep(12)
    assert await published(node) == events
    assert not [entry for entry in sim.logs if "error" in entry]


@simulated
async def test_concurrency_does_not_deadlock_nested_requests(sim):
    class Single(Following):
        @rpc(Read, Lines, key="key", concurrency=1)
        async def read(self, read, ctx):
            return await super().read(read, ctx)

    assert await lines(await sim.node("a", agents={"journal": Single()}), "k", "lm") == []


@simulated
async def test_concurrency_holds_while_its_handlers_wait_for_another_agent(sim):
    node = await sim.node("a", agents={"journal": Narrow(), "slow": Slow()})
    for key, text in (("k", "s"), ("l", "s"), ("p", "")):
        await note(node, key, text)
    began_s = sim.now()
    await lines(node, "q", "p")
    assert sim.now() - began_s >= 3
