"""Requests with ids get past a frozen copy, and no resend adds an effect."""

import asyncio

import pytest

from agentbus import Agent, Node, rpc
from agentbus._lowlevel import with_request_id
from agentbus.errors import DeadlineExceeded, HandlerFailed
from agentbus.messaging._requests._resending_call import ResendingCall
from agentbus.transports.memory import MemoryBroker

from .journal import Journal, Lines, Read, lines, simulated

pytestmark = pytest.mark.slow

KEYS = [str(number) for number in range(24)]


async def two_copies(sim, create=Journal):
    for name in "ab":
        await sim.node(name, agents={"journal": create()})
    await sim.sleep(3)
    return await sim.node("web")


async def write_all(web, *, required, to="journal"):
    speaker = with_request_id(web, "once", required=required)
    calls = [speaker.request(Read(key=key, text="x"), Lines, to=to, timeout_s=30) for key in KEYS]
    return await asyncio.gather(*calls, return_exceptions=True)


class Slow(Journal):
    async def write(self, text, ctx):
        await super().write(text, ctx)
        await asyncio.sleep(0.2)


@pytest.mark.sampled(3)
@pytest.mark.parametrize("frozen_s", [3, 6, 40])
@pytest.mark.parametrize(
    ("required", "to", "after_s"), [(True, "journal", 0.1), (True, None, 0), (False, "journal", 0)]
)
@simulated
async def test_frozen_copy_fails_and_doubles_no_request(sim, frozen_s, required, to, after_s):
    web = await two_copies(sim, Slow)
    writing = asyncio.create_task(write_all(web, required=required, to=to))
    await sim.sleep(after_s)
    sim.pause("a")
    await sim.sleep(frozen_s)
    sim.resume("a")
    assert await writing == [Lines(lines=["x"])] * len(KEYS)
    await sim.sleep(5)
    assert [await lines(web, key) for key in KEYS] == [["x"]] * len(KEYS)
    assert not web.bus.calls.open


@simulated
async def test_failed_call_does_not_succeed_when_the_frozen_copy_wakes_up(sim):
    failing = {"x": KeyError}
    web = await two_copies(sim, lambda: Journal(failing))
    sim.pause("a")
    assert {type(each) for each in await write_all(web, required=True)} == {HandlerFailed}
    failing.clear()
    sim.partition({"web"}, {"a", "b"})  # The caller's cancellations do not arrive.
    sim.resume("a")
    await sim.sleep(5)
    sim.heal()
    assert [await lines(web, key) for key in KEYS] == [[]] * len(KEYS)


@simulated
async def test_ordinary_agent_receives_no_resends(sim):
    class Plain(Agent):
        @rpc(Read, Lines)
        async def read(self, read, ctx):
            return Lines()

    web = await two_copies(sim, Plain)
    sim.pause("a")
    writing = asyncio.create_task(write_all(web, required=False))
    await sim.sleep(10)
    sim.resume("a")
    assert await writing == [Lines()] * len(KEYS)
    assert sum(sim.running(name).statistics().agents["journal"].behaviors["read"].received for name in "ab") == len(
        KEYS
    )


@simulated
async def test_resend_gets_a_lost_large_reply_from_the_next_holder(sim):
    class Verbose(Slow):
        @rpc(Read, Lines, key="key")
        async def read(self, read, ctx):
            if read.text:
                await self.write(read.text, ctx)
            return Lines(lines=["x" * 600_000]) if read.text and len(ctx.state.lines) == 1 else ctx.state

    await sim.node("a", agents={"journal": Verbose()})
    web = await sim.node("web")
    writing = asyncio.create_task(lines(with_request_id(web, "once"), "k", "x", timeout_s=15))
    await sim.sleep(0.01)
    sim.partition({"web"}, {"a"})
    await sim.sleep(0.5)
    sim.pause("a")
    await sim.node("b", agents={"journal": Verbose()})
    assert await writing == ["x" * 600_000]
    sim.crash("a")
    assert await lines(web, "k") == ["x"]


async def stream_all_keys(web, *, required=True, **options):
    async def read(key):
        speaker = with_request_id(web, "once", required=required)
        async with speaker.stream(Read(key=key, text="x"), Lines, to="journal", **options) as answer:
            return [chunk async for chunk in answer]

    return await asyncio.gather(*map(read, KEYS), return_exceptions=True)


@pytest.mark.parametrize(
    ("frozen_s", "after_s", "options"),
    [(20, 0, {}), (20, 0.1, {}), (4, 0.1, {}), (20, 0, {"required": False, "timeout_s": 18})],
)
@simulated
async def test_streaming_call_gets_past_a_frozen_copy(sim, frozen_s, after_s, options):
    web = await two_copies(sim, Slow)
    writing = asyncio.create_task(stream_all_keys(web, **options))
    await sim.sleep(after_s)
    sim.pause("a")
    await sim.sleep(frozen_s)
    sim.resume("a")
    assert await writing == [[Lines(lines=["x"])]] * len(KEYS)
    await sim.sleep(5)
    assert [await lines(web, key) for key in KEYS] == [["x"]] * len(KEYS)
    assert not web.bus.calls.open


@simulated
async def test_streaming_call_without_a_timeout_ends_if_all_copies_are_frozen(sim):
    web = await two_copies(sim)
    sim.pause("a")
    sim.pause("b")
    assert {type(each) for each in await asyncio.wait_for(stream_all_keys(web), 45)} == {DeadlineExceeded}
    sim.resume("a")
    sim.resume("b")


@simulated
async def test_queued_requests_are_not_resent(sim):
    node = await sim.node("a", agents={"journal": Slow()})
    web = await sim.node("web")
    await asyncio.gather(*(lines(web, "k", "x", id=name, timeout_s=30) for name in KEYS))
    assert node.statistics().agents["journal"].behaviors["read"].received == len(KEYS)


class Measure(Journal):
    @rpc(Read, Lines, key="key")
    async def read(self, read, ctx):
        ctx.state.lines.append(str(len(read.text)))
        await asyncio.sleep(0.2)
        return ctx.state


@pytest.mark.parametrize("lost", ["request", "reply"])
@pytest.mark.parametrize("streaming", [False, True])
@simulated
async def test_large_request_is_resent_after_a_loss(sim, lost, streaming):
    size = 700_000

    async def ask():
        speaker, read = with_request_id(web, "once"), Read(key="k", text="x" * size)
        if not streaming:
            return [await speaker.request(read, Lines, to="journal", timeout_s=30)]
        async with speaker.stream(read, Lines, to="journal", timeout_s=30) as answer:
            return [chunk async for chunk in answer]

    await sim.node("a", agents={"journal": Measure()})
    web = await sim.node("web")
    asking = asyncio.create_task(ask())
    if lost == "reply":
        await sim.sleep(0.1)
    sim.partition({"web"}, {"a"})
    await sim.sleep(0.5)
    sim.heal()
    assert await asking == [Lines(lines=[str(size)])]
    await sim.sleep(5)
    assert await lines(web, "k") == [str(size), "0"]


@pytest.mark.parametrize("lost", ["request", "reply"])
async def test_request_above_the_size_limit_is_resent_after_a_loss(monkeypatch, lost):
    class Unlucky(Journal):
        @rpc(Read, Lines, key="key")
        async def read(self, read, ctx):
            if read.text and lost == "reply":
                broker.partition({"web"}, {"a"})
            ctx.state.lines.append(str(len(read.text)))
            return ctx.state

    broker, read = MemoryBroker.named("resends"), Read(key="k", text="x" * 1_100_000)
    monkeypatch.setattr(ResendingCall, "_resent", lambda *_: broker.heal())
    async with (
        Node("memory://resends", name="a", agents={"journal": Unlucky()}),
        Node("memory://resends", name="web") as web,
    ):
        await lines(web, "k", timeout_s=60)
        if lost == "request":
            broker.partition({"web"}, {"a"})
        assert (await web.request(read, Lines, to="journal", id="once", timeout_s=40)).lines == ["0", "1100000"]
        assert await lines(web, "k", timeout_s=60) == ["0", "1100000", "0"]
