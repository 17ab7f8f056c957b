"""Records cost nothing without calls, and linear time with many. They are bounded, and are removed."""

import asyncio
from dataclasses import replace

import pytest

from agentbus.messaging._durable._durable_streams import seen_spec
from agentbus.messaging._durable._records._sealing import RecordSeal
from agentbus.messaging._durable._records._stream import RecordStream
from agentbus.testing import Simulation
from agentbus.transport import StreamLimits

from .shop import NESTED, SEEN, STORED, Shop, Task, publish, request

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("kind", [*STORED, "entity request"])
def test_first_attempt_without_calls_needs_no_record(kind, monkeypatch):
    async def work(ctx, _):
        assert ctx.idempotency_key

    async def scenario(sim):
        shop = await Shop(sim, kind, work).start("a", "b")
        await sim.until(lambda: shop.runs == 2, every_s=0.1)
        return [agent for agent in sealed if agent == "worker"]

    sealed = []
    create = RecordSeal.__init__
    monkeypatch.setattr(RecordSeal, "__init__", lambda *args: (sealed.append(args[2]), create(*args))[1])
    assert Simulation(seed=1).run(scenario) == []


@pytest.mark.parametrize("kind", STORED + NESTED)
def test_record_is_removed_after_its_work(kind):
    async def work(ctx, run):
        await request(ctx, "debit", blob=bytes(20_000))
        if run == 1:
            raise ConnectionError("down")

    async def scenario(sim):
        shop = await Shop(sim, kind, work).start()
        await sim.until(lambda: shop.runs == 2, every_s=0.1)
        assert await shop.stored()
        await sim.sleep(120)
        if kind in NESTED:  # Its caller may still repeat it.
            assert await shop.stored()
            await sim.skip(51 * 3600)
        return await shop.stored()

    assert Simulation(seed=1, limit_s=1e6).run(scenario) == {}


def test_record_stays_while_the_broker_has_not_received_the_acknowledgement(monkeypatch):
    async def scenario(sim):
        async def work(ctx, run):
            await request(ctx, f"run {run}")
            monkeypatch.setattr(type(ctx._inbound.job), "ack", lambda job: None)

        shop = await Shop(sim, "handler", work).start()
        await sim.sleep(10)
        monkeypatch.undo()
        await sim.stop("n1")
        await shop.add_worker()
        await shop.letter()
        return await shop.texts()

    assert Simulation(seed=1).run(scenario) == ["run 1"]


def test_full_stream_stops_calls_until_it_has_room():
    async def work(ctx, _):
        await request(ctx, "debit", blob=bytes(3000))

    async def scenario(sim):
        admin = await sim.node("admin")
        small = replace(seen_spec("default", 1), limits=StreamLimits(max_bytes=3500), shrink=True)
        await admin.transport.ensure_stream(small)
        await admin.transport.store("default.seen.admin.filler", bytes(1500), message_id="filler")
        shop = await Shop(sim, "handler", work).start()
        await sim.sleep(10)
        assert shop.runs > 1
        assert await shop.texts() == []
        await admin.transport.purge(SEEN, "default.seen.admin.>")
        await admin.transport.ensure_stream(replace(small, limits=StreamLimits(max_bytes=1 << 20)))
        await sim.sleep(40)
        return await shop.texts()

    assert Simulation(seed=1).run(scenario) == ["debit"]


def test_written_bytes_grow_linearly_with_the_calls_of_an_attempt(monkeypatch):
    def written_bytes(calls):
        async def work(ctx, _):
            for number in range(calls):
                await ctx.publish(Task(id=f"{number:0200}"), durable=True)
            done.append(True)

        async def scenario(sim):
            await Shop(sim, "handler", work).start()
            await sim.until(lambda: done, every_s=0.5)

        done = []
        sizes.clear()
        Simulation(seed=1).run(scenario)
        return sum(sizes)

    sizes = []
    write = RecordStream.write
    monkeypatch.setattr(RecordStream, "write", lambda *args, **kw: (sizes.append(len(args[2])), write(*args, **kw))[1])
    assert written_bytes(800) < 4.5 * written_bytes(200)


@pytest.mark.parametrize("signed", [False, True])
def test_large_record_passes_through_a_dead_letter(signed):
    async def work(ctx, run):
        await asyncio.gather(*(publish(ctx, str(number), blob=bytes(60_000)) for number in range(20)))
        if run <= 5:
            raise KeyError("bug")

    async def scenario(sim):
        shop = await Shop(sim, "handler", work).start()
        await shop.letter()
        await sim.skip(3 * 86400)
        await sim.sleep(60)
        assert await shop.stored() == {}
        await shop.retry()
        assert (await shop.web.transport.stream_state("agentbus_default_dead")).messages == 0
        return shop.runs, len(await shop.texts())

    assert Simulation(seed=1, signed=signed, limit_s=1e6).run(scenario) == (6, 20)


def test_site_that_is_not_migrated_yet_still_records_calls():
    async def scenario(sim):
        node = await sim.node("a")
        await node.streams.ensure_seen()
        await node.transport.ensure_stream(replace(seen_spec("default", 1), message_ttl=False))
        return await node.bus.shared(RecordStream).write("default.seen.a.calls.s.1", b"x", ttl_s=60)

    assert Simulation(seed=1).run(scenario) == 1
