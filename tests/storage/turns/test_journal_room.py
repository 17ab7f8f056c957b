"""Finished journals are removed on a timer, and new turns leave a quarter of the bucket to running work."""

import asyncio
from contextlib import suppress

import pytest

from agentbus import Agent, Node, rpc
from agentbus._turns import _admission
from agentbus._turns._codec import HEAD, encode
from agentbus._turns._journal_store import JournalStore
from agentbus._turns._journal_sweeper import JournalSweeper
from agentbus._turns._journal_writer import key_of
from agentbus._turns._machine import TurnClaimed, TurnEnded
from agentbus.errors import Busy, StorageFailed
from agentbus.storage import Bucket
from agentbus.testing import Simulation
from bench._harness.broker import nats_server
from harness.waiting import poll_until
from tests.entities.journal import simulated
from tests.rare_moments import HeldCall, was_logged

from .world import Ask, Part

SIZE = 1 << 20


def press(work=None, durable=True, **options):
    class Press(Agent):
        @rpc(Ask, Part, durable=durable, join=lambda parts: parts[-1], **options)
        async def run(self, ask, ctx):
            if work is not None:
                await ctx.step("work", work, ctx)
            yield Part(text=ctx.message_id)

    return Press()


async def ask(node, text="", to="press", **options):
    return (await node.request(Ask(text=text), Part, to=to, timeout_s=300, **options)).text


async def start(sim, *agents):
    node = await sim.node("web", agents=agents)
    return node, await Bucket.open(node, "checkpoints", max_bytes=SIZE)


async def store_as_earlier_release(bucket, turn, *entries):
    for number, value in enumerate([b"", *map(encode, entries)]):
        await bucket.put(f"{key_of('press', turn)}.{number}", HEAD + value)


async def keys_after(sim, bucket, minutes):
    await sim.skip(60 * minutes)
    await sim.sleep(1)
    return await bucket.keys("press.turns.>")


@pytest.mark.slow
@pytest.mark.parametrize("signed", [False, True])
def test_journal_of_a_crashed_process_is_removed_an_hour_after_its_end(signed):
    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("first", agents=[press(lambda ctx: asyncio.sleep(280))])
        await ask(web)
        sim.crash("first")
        await sim.node("second", agents=[press()])
        bucket = await web.bus.shared(JournalStore).bucket()
        assert await keys_after(sim, bucket, 59)
        assert not await keys_after(sim, bucket, 4)

    Simulation(signed=signed).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("last", "hours"), [(TurnEnded(), 24), (TurnClaimed("event", "a"), None)])
@simulated
async def test_journal_of_an_earlier_release_is_removed_only_if_it_has_ended(sim, last, hours):
    _, bucket = await start(sim, press())
    await store_as_earlier_release(bucket, "turn", last)
    assert await keys_after(sim, bucket, 60 * (hours or 100) - 1)
    assert bool(await keys_after(sim, bucket, 64)) == (hours is None)


@pytest.mark.slow
@simulated
async def test_turn_with_an_id_is_kept_for_a_day_and_then_leaves_nothing(sim):
    web, bucket = await start(sim, press(lambda ctx: asyncio.sleep(1)))
    turn, _ = await asyncio.gather(ask(web, id="7"), ask(web, id="7"))
    await keys_after(sim, bucket, 23 * 60)
    assert await ask(web, id="7") == turn
    await keys_after(sim, bucket, 65)
    assert not await keys_after(sim, bucket, 65)
    assert not await bucket.keys("press.>")


@simulated
async def test_sweep_ignores_the_clock_of_its_host(sim):
    web, bucket = await start(sim)
    await store_as_earlier_release(bucket, "turn", TurnEnded())
    tomorrow_us = web.bus.clock_us() + 2 * 86_400 * 10**6
    web.bus.clock_us = lambda: tomorrow_us
    await JournalSweeper(web.bus, "press").sweep(bucket)
    assert await bucket.keys()


@simulated
async def test_slow_sweep_leaves_a_new_turn_with_the_same_id(sim):
    web, bucket = await start(sim)
    await store_as_earlier_release(bucket, "turn", TurnEnded())
    await sim.skip(86_401)
    commit = HeldCall(bucket, "commit")
    slow = asyncio.create_task(JournalSweeper(web.bus, "press").sweep(bucket))
    await commit.reached()
    await JournalSweeper(web.bus, "press").sweep(bucket)
    await store_as_earlier_release(bucket, "turn")
    commit.release()
    await slow
    assert await bucket.keys()


@simulated
async def test_sweep_passes_a_damaged_journal_and_continues_after_an_outage(sim):
    web, bucket = await start(sim)
    await bucket.put("press.turns.damaged.0", b"damaged")
    await store_as_earlier_release(bucket, "turn", TurnEnded())
    await sim.skip(86_401)
    sweeper = JournalSweeper(web.bus, "press")
    HeldCall(bucket, "commit").release(StorageFailed("no answer"))
    with pytest.raises(StorageFailed):
        await sweeper.sweep(bucket)
    await sweeper.sweep(bucket)
    assert await bucket.keys() == ("press.turns.damaged.0",)


@simulated
async def test_long_sweep_waits_for_its_deletion_markers_to_expire(sim):
    web, bucket = await start(sim)
    for turn in range(40):
        await store_as_earlier_release(bucket, str(turn), *[TurnEnded()] * 15)
    await sim.skip(86_401)
    await JournalSweeper(web.bus, "press").sweep(bucket)
    assert not await bucket.keys()
    assert (await web.transport.stream_state(bucket.stream)).messages < 400


@pytest.mark.parametrize("kind", ["plain", "id", "chosen"])
@simulated
async def test_crowded_bucket_refuses_only_new_turns(sim, kind):
    web, bucket = await start(sim, press(durable=(lambda ask: ask.text) if kind == "chosen" else True))

    async def order(name):
        return await ask(web, name, **({"id": name} if kind == "id" else {}))

    first = await order("first")
    await bucket.put("ballast", bytes(int(0.76 * SIZE)))
    await sim.sleep(11)
    keys = await bucket.keys()
    with pytest.raises(Busy, match=r"three quarters full.*--max-bytes checkpoints=SIZE"):
        await order("second")
    assert await bucket.keys() == keys
    assert was_logged(sim, "accepts no new turn")
    if kind != "plain":
        assert await order("first") == first
    await bucket.delete("ballast")
    await sim.sleep(2)
    assert await order("second") != first


@simulated
async def test_running_turn_is_taken_over_and_calls_another_turn_while_an_accepted_turn_waits(sim):
    async def work(ctx):
        await asyncio.sleep(20)
        await ask(ctx, to="inner")

    web, bucket = await start(sim)
    await sim.node("other", agents={"inner": press()})
    await sim.node("host", agents=[press(work, concurrency=1)])
    running, accepted = (asyncio.create_task(ask(web)) for _ in range(2))
    await sim.sleep(1)
    await bucket.put("ballast", bytes(int(0.9 * SIZE)))
    sim.crash("host")
    await sim.restart("host")
    await running
    await sim.sleep(20)
    assert not accepted.done()
    await bucket.delete("ballast")
    await accepted


@pytest.mark.slow
async def test_bucket_of_the_default_size_grows_instead_of_refusing_a_turn(monkeypatch):
    monkeypatch.setattr(_admission, "BUCKET_BYTES", SIZE)
    async with nats_server() as url, Node(url, agents=[press()]) as node:
        bucket = await Bucket.open(node, "checkpoints", max_bytes=SIZE)
        await bucket.put("ballast", bytes(int(0.8 * SIZE)))

        async def has_grown():
            with suppress(Busy):  # An overloaded server may need a second attempt.
                await ask(node)
                return (await node.transport.stream_state(bucket.stream)).limits.max_bytes == 2 * SIZE

        await poll_until(has_grown, timeout_s=60)
