"""A successor finds the calls of a process that has died, in each kind of work."""

from contextlib import nullcontext

import pytest

from agentbus.agents._repetition._model import Period, Route
from agentbus.agents._repetition._stored_records import StoredRecords
from agentbus.errors import StorageFailed
from agentbus.messaging._durable._records._notices import WORK_HEADER
from agentbus.messaging._durable._records._scope import REQUESTS
from agentbus.testing import Simulation

from .shop import NESTED, STORED, Entry, Shop, hang, publish, request

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("kind", STORED + NESTED)
def test_successor_that_sends_other_content_is_stopped(kind):
    async def work(ctx, run):
        await request(ctx, f"run {run}")
        await hang()

    async def scenario(sim):
        shop = await Shop(sim, kind, work).start()
        await shop.replace_worker()
        assert "Recorded: request records.Entry to 'books' {text: \"run 1\"}" in (await shop.letter()).reason
        assert shop.runs == 2
        return await shop.texts()

    assert Simulation(seed=1, signed=kind in ("entity", "job")).run(scenario) == ["run 1"]


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("kind", ["handler", "job"])
def test_successor_with_another_name_repeats_the_first_timestamp(kind, signed):
    async def work(ctx, run):
        await request(ctx, "debit", at_s=ctx.clock())
        await (hang() if run == 1 else request(ctx, "done"))

    async def scenario(sim):
        shop = await Shop(sim, kind, work, enrolled=signed).start()
        await shop.replace_worker(name="other")
        await sim.sleep(60)
        return await shop.texts()

    assert Simulation(seed=1).run(scenario) == ["debit", "done"]


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("differs", [False, True])
def test_event_of_a_busy_handler_is_its_own_record(signed, differs):
    async def scenario(sim):
        async def work(ctx, run):
            text = "changed" if differs and run > 3 and shop.order_id == "c" else shop.order_id
            await publish(ctx, text, at_s=ctx.clock())
            if run == 3:
                await hang()

        shop = Shop(sim, "handler", work)
        await shop.start("a", "b", "c")
        await sim.until(lambda: shop.runs == 3)
        await sim.sleep(0.1)
        last = await shop.web.transport.last("agentbus_default_log", "default.log.records-Entry")
        assert WORK_HEADER in last.headers
        assert len(await shop.stored()) == 2  # the first order's record, and one notice
        await shop.replace_worker(3)
        await sim.sleep(60)
        assert len(await shop.web.dead_letters.ls()) == differs
        return await shop.texts()

    assert Simulation(seed=1, signed=signed).run(scenario) == ["a", "b", "c"]


def test_late_successor_skips_an_event_with_a_chosen_id_and_without_a_record():
    async def scenario(sim):
        async def work(ctx, run):
            await ctx.publish(Entry(text=shop.order_id), durable=True, id=shop.order_id)
            if run == 2:
                await hang()

        shop = Shop(sim, "handler", work)
        await shop.start("a", "b")
        await sim.sleep(2)
        assert any(".ahead-" in subject for subject in await shop.stored())
        sim.crash("n1")
        await sim.skip(60 * 3600)
        await shop.add_worker()
        await sim.sleep(45)
        assert shop.runs == 3
        assert not await shop.web.dead_letters.ls()
        return await shop.texts()

    assert Simulation(seed=1, limit_s=1e6).run(scenario) == ["a", "b"]


@pytest.mark.parametrize("kind", ["handler", "entity", "request"])
def test_late_retry_stops_until_it_is_forced(kind):
    async def work(ctx, run):
        await request(ctx, "debit")
        if run == 1:
            await hang()

    async def scenario(sim):
        shop = await Shop(sim, kind, work).start()
        await sim.sleep(3)
        for name in ("n1", "front")[: 1 + (kind in NESTED)]:
            sim.crash(name)
        await sim.skip(60 * 3600)
        await shop.add_worker()
        if kind in NESTED:
            await sim.restart("front")
        assert "dead retry 1 --force" in (await shop.letter()).reason
        assert await shop.texts() == ["debit"]
        await shop.retry(force=True)
        assert not await shop.web.dead_letters.ls()

    Simulation(seed=1, limit_s=1e6).run(scenario)


@pytest.mark.parametrize(("second", "may_continue"), [(b"debit 1", True), (b"debit 2", False)])
def test_simultaneous_attempts_cannot_record_different_calls(second, may_continue):
    async def record(node, payload):
        records = StoredRecords(node.port, REQUESTS, "origin", is_first=True)
        records.record("").add(Route("request", "Debit"), payload, Period(0, 0))
        await records.save(records.record(""))

    async def scenario(sim):
        await record(await sim.node("a"), b"debit 1")
        with nullcontext() if may_continue else pytest.raises(StorageFailed, match="another attempt"):
            await record(await sim.node("b"), second)

    Simulation(seed=1).run(scenario)
