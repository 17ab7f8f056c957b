"""A move of keys cancels no handler that a stop would let finish, and a joining copy cancels none at all."""

import asyncio

import pytest

from agentbus import Context, Message, on, rpc
from agentbus.entities import Entity
from agentbus.entities._model import partition_of
from agentbus.entities._placement import assign
from tests.runtime.singletons.till import Fare, PlainTill, Till, booked

from .journal import Journal, Noted, lines, note, published, simulated, status

pytestmark = pytest.mark.slow

KEYS = [f"k{number}" for number in range(8)]


def keys_beside(key, count):
    """Return other keys of the same partition."""
    names = (f"n{number}" for number in range(100_000))
    same = (each for each in names if partition_of(each) == partition_of(key))
    return [next(same) for _ in range(count)]


class Slow(Journal):
    def __init__(self, begun, takes_s):
        super().__init__()
        self.begun = begun
        self.takes_s = takes_s

    async def write(self, text, ctx):
        if text.endswith("slow"):
            self.begun.append(ctx.key)
            await asyncio.sleep(self.takes_s)
        await super().write(text, ctx)


class Added(Message, package="long_handlers"):
    key: str


class WithEvent(Slow):
    @on(Added, key="key")
    async def added(self, added, ctx):
        await self.write("added", ctx)


class WithRequest(Slow):
    @rpc(Added, Added, key="key")
    async def added(self, added, ctx):
        return added


@pytest.mark.parametrize(("takes_s", "is_running"), [(250, True), (40, False)])
@simulated
async def test_a_joining_copy_neither_cancels_a_long_handler_nor_blocks_the_other_keys(sim, takes_s, is_running):
    begun = []
    old = await sim.node("old", agents={"journal": Slow(begun, takes_s)})
    for key in KEYS:
        await note(old, key, "x", sleep_s=0 if is_running else 9)
        await note(old, key, "slow")
    await sim.sleep(0.5)
    new = await sim.node("new", agents={"journal": Slow(begun, takes_s)})
    await sim.sleep(11)
    await asyncio.gather(*(lines(old, keys_beside(key, 1)[0], timeout_s=10) for key in KEYS))
    assert not any("slow" in each for each in (await published(old)).values())
    await sim.sleep(takes_s)
    assert sorted(begun) == KEYS
    assert await published(old) == {key: ["x", "slow"] for key in KEYS}
    assert len(status(new).partitions) == 8


@simulated
async def test_a_partition_whose_long_handlers_always_overlap_moves_in_the_end(sim):
    begun = []
    old = await sim.node("old", agents={"journal": Slow(begun, 14)})
    keys = keys_beside(KEYS[0], 2)
    for key in keys:
        for _ in range(12):
            await note(old, key, "slow")
        await sim.sleep(7)
    names = (f"new{number}" for number in range(100))
    name = next(each for each in names if assign(frozenset({("old", 0), (each, 0)}))[partition_of(keys[0])][0] == each)
    new = await sim.node(name, agents={"journal": Slow(begun, 14)})
    await sim.until(lambda: len(status(new).partitions) == 8, timeout_s=75, every_s=1)
    await sim.sleep(1)
    assert len(begun) == sum(map(len, (await published(old)).values())) + len(keys)


@pytest.mark.parametrize("release", [WithEvent, WithRequest])
@simulated
async def test_a_new_type_gives_a_running_handler_the_drain_time(sim, release):
    begun = []
    old = await sim.node("old", agents={"journal": Slow(begun, 60)}, drain_s=50)
    for key in KEYS:
        await note(old, key, "slow")
    await sim.sleep(15)
    await sim.node("new", agents={"journal": release(begun, 60)})
    if release is WithEvent:
        await old.publish(Added(key="k0"), durable=True)
    else:
        await old.request(Added(key="k0"), Added, to="journal")
    await sim.sleep(2)
    assert sorted(begun) == KEYS
    assert (await published(old))["k0"] == ["slow", "added"][: 1 + (release is WithEvent)]


@pytest.mark.parametrize("base", [Till, PlainTill])
@simulated
async def test_a_new_type_gives_the_handler_of_a_checkpointed_agent_the_drain_time(sim, base):
    begun = []

    class Old(base):
        @on(Fare, durable="till")
        async def book(self, fare: Fare, ctx: Context) -> None:
            begun.append(fare.number)
            await asyncio.sleep(45)
            self.numbers.append(fare.number)

    class New(Old):
        @on(Noted, durable="till")
        async def noted(self, noted: Noted, ctx: Context) -> None:
            self.numbers.append(2)

    old = await sim.node("old", agents={"till": Old()}, drain_s=50)
    await old.publish(Fare(number=1), durable=True)
    await sim.sleep(1)
    await sim.node("new", agents={"till": New()})
    await old.publish(Noted(), durable=True)
    await sim.sleep(15)
    assert (begun, (await booked(old)).numbers) == ([1], [1, 2])


class Hop(Message, package="long_handlers"):
    key: str
    then: str
    pause_s: float


def hopping(begun):
    class Hopping(Entity):
        state = Hop

        @rpc(Hop, Hop, key="key")
        async def hop(self, hop, ctx):
            begun.append(ctx.key)
            await asyncio.sleep(hop.pause_s)
            if hop.then:
                await ctx.request(Hop(key=hop.then), Hop, to="journal", timeout_s=60)
            return hop

        @on(Added, key="key", concurrency=4)
        async def backlog(self, added, ctx):
            await asyncio.sleep(0.5)

    return {"journal": Hopping()}


def key_in(partitions):
    return next(key for key in map(str, range(1000)) if partition_of(key) in partitions)


@pytest.mark.parametrize("stopped", ["a", "ab"])
@simulated
async def test_a_moving_partition_serves_the_handler_that_blocks_its_own_handler(sim, stopped):
    begun = []
    web = await sim.node("web")
    first, second, _ = [await sim.node(name, agents=hopping(begun)) for name in "abc"]
    await sim.sleep(2)
    moving, busy = (key_in(status(each).partitions) for each in (first, second))
    (inner,) = keys_beside(moving, 1)
    hops = Hop(key=busy, then=inner, pause_s=0.6), Hop(key=moving, then=busy, pause_s=0.3)
    replies = asyncio.gather(*(web.request(each, Hop, to="journal", timeout_s=60) for each in hops))
    await sim.sleep(0.1)
    await asyncio.gather(*map(sim.stop, stopped))
    await replies
    assert sorted(begun) == sorted([busy, busy, moving, inner])


@simulated
async def test_a_moving_partition_with_a_full_backlog_serves_a_nested_request(sim, monkeypatch):
    monkeypatch.setattr("agentbus.entities._machine.MAX_LANES", 8)
    monkeypatch.setattr("agentbus.entities._intake.CHUNK", 2)
    begun = []
    web = await sim.node("web")
    first, _ = [await sim.node(name, agents=hopping(begun)) for name in "ab"]
    await sim.sleep(2)
    moving = key_in(status(first).partitions)
    inner, *others = keys_beside(moving, 17)
    reply = asyncio.ensure_future(
        web.request(Hop(key=moving, then=inner, pause_s=0.4), Hop, to="journal", timeout_s=60)
    )
    await sim.sleep(0.1)
    for key in others:
        await web.publish(Added(key=key), durable=True)
    await sim.sleep(0.1)
    await sim.stop("a")
    await reply
    assert begun == [moving, inner]
