"""A submitted request stays in the log until its turn ends, and passes the checks of a live request."""

import asyncio
import subprocess
import sys

import pytest

from agentbus import Node, Refused, StreamLimits
from agentbus._inspection._turns import TurnFinder
from agentbus._turns._addresses import TurnAddress, plain_receipt_key, receipt_key
from agentbus._turns._codec import NOTICE_FORMAT, SUBMITTED_FORMAT, TurnAsked, TurnReceipt
from agentbus._turns._handle import named_handle
from agentbus._turns._journal_feed import JournalFeeds
from agentbus._turns._journal_store import JournalStore
from agentbus._turns._journal_sweeper import JournalSweeper
from agentbus._turns._journal_writer import TurnJournal, key_of
from agentbus._turns._submitting import submit_request
from agentbus.errors import SchemaMismatch
from agentbus.messaging._encoding._idempotency import chosen_request_id
from agentbus.storage.turns import TurnNotFound
from agentbus.testing import Simulation
from tests.entities.journal import simulated

from .earlier_journals import pretend_migration, store_chosen_journal
from .test_middleware import Order, failed_turns
from .test_submitting import BOAT, DAY_S, counting_shop, handle, host, status, submit
from .test_submitting_handlers import Placed

LOG = "agentbus_default_log"
ADDRESS = TurnAddress("shop", "sell", "7")


async def submitted_subjects(node):
    return await node.bus.transport.subjects(LOG, node.subjects.durable("agentbus.wire.v1.TurnAsked") + ".*.*.*")


@pytest.mark.parametrize("pressure", ["age", "size"])
@pytest.mark.parametrize("waits_for", ["its first host", "its due time"])
@simulated
async def test_log_keeps_the_request_until_its_turn_ends(sim, pressure, waits_for):
    limits = StreamLimits(max_age_s=120) if pressure == "age" else StreamLimits(max_messages=64)
    web = await sim.node("web", durable=limits)
    kind = counting_shop(charges := [], seconds=1000)
    if waits_for == "its due time":
        await sim.node("a", agents={"shop": kind()}, durable=limits)
    turn = await submit(web, kind)

    async def fill_log():
        for _ in range(200):
            await web.publish(Placed(), durable=True)
            await sim.sleep(1)

    await fill_log()
    assert sum((await web.bus.transport.subjects(LOG, ">")).values()) < 200
    await sim.node("b", agents={"shop": kind()}, durable=limits)
    await turn.result()
    await fill_log()
    assert not await submitted_subjects(web)
    await submit(web, kind)  # The receipt outlives the event.
    await sim.sleep(10)
    assert (charges, await status(turn)) == (["boat"], "completed")


@simulated
async def test_new_consumer_skips_a_request_whose_turn_was_removed(sim):
    kind = counting_shop(charges := [])
    web = await sim.node("web")
    await host(sim, kind)
    await submit(web, kind)
    await sim.skip(DAY_S + 7200)
    await sim.sleep(600)
    await (await submit(web, kind, id="8")).result()
    await sim.stop("a")
    sim.broker.exchange._storage._consumers.clear()
    await host(sim, kind, "b")
    await sim.sleep(60)
    assert charges == ["boat", "boat"]


@pytest.mark.parametrize("forgery", ["another id", "expiry", "sender"])
def test_forged_event_neither_blocks_nor_removes_a_request(forgery):
    async def scenario(sim):
        senders = []
        kind = counting_shop(
            charges := [], lambda handler: lambda order, ctx: senders.append(ctx.sender) or handler(order, ctx)
        )
        web, other = await sim.node("web"), await sim.node("other")
        forged = TurnAsked(format=SUBMITTED_FORMAT, request=BOAT.SerializeToString(), sender="boss")
        forged.submission.id = "8" if forgery == "another id" else "7"
        if forgery != "expiry":
            await other.publish(forged, topic=ADDRESS.topic, durable=True)
        turn = await submit(web, kind)
        await other.publish(TurnAsked(format=NOTICE_FORMAT, expires=True), topic=ADDRESS.topic, durable=True)
        assert await status(turn) == "waiting"
        await sim.sleep(10)
        await host(sim, kind)
        await sim.sleep(120)
        assert (charges, senders) == (["boat"], ["other" if forgery == "sender" else "web"])

    Simulation(signed=True).run(scenario)


@simulated
async def test_request_of_another_type_fails_its_turn(sim):
    web = await host(sim, counting_shop(charges := []))
    await submit_request(web, "shop", "sell", Placed(customer="ann"), "7")
    with pytest.raises(SchemaMismatch, match=r"but a submitting\.Placed was submitted"):
        await named_handle(web, "shop", "sell", "7").result()
    await sim.sleep(1)
    assert (charges, len(await failed_turns(web))) == ([], 1)


async def test_large_requests_are_compared_too():
    kind = counting_shop(charges := [])
    large = Order(text="x" * (2 << 20))
    async with Node("memory://large-submissions") as web:
        turn = await submit(web, kind, large)
        for is_hosted in (False, True):
            await submit(web, kind, large)
            for other in (BOAT, Order(text="y" * (2 << 20))):
                with pytest.raises(Refused):
                    await submit(web, kind, other)
            if not is_hosted:
                await web.add(kind(), name="shop")
                await turn.result()
    assert charges == [large.text]


@simulated
async def test_receipt_of_an_earlier_release_is_joined(sim, monkeypatch):
    kind = counting_shop(charges := [])
    web = await host(sim, kind)
    await web.request(kind.sell, BOAT, to="shop", id="7")
    bucket = await web.bus.shared(JournalStore).bucket()
    names = "shop", chosen_request_id("7"), "", Order.DESCRIPTOR.full_name
    new = TurnReceipt.FromString((await bucket.get(receipt_key(*names))).value)
    old = TurnReceipt(place=plain_receipt_key(*names), turn=new.turn, content=new.content, key=new.key)
    await bucket.delete(new.place)
    await bucket.put(old.place, old.SerializeToString())
    pretend_migration(monkeypatch)
    assert await status(handle(web, kind)) == "completed"
    await web.request(kind.sell, BOAT, to="shop", id="7")
    await submit(web, kind)
    await sim.sleep(10)
    assert charges == ["boat"]


@simulated
async def test_turn_that_an_earlier_release_has_stored_under_a_computed_id_is_joined(sim, monkeypatch):
    pretend_migration(monkeypatch)
    kind = counting_shop(charges := [], durable=lambda order: order.text)
    web = await host(sim, kind)
    await store_chosen_journal(web, "shop", "boat", "")
    for _ in range(2):
        async with web.stream(kind.sell, BOAT, to="shop") as answer:
            await anext(answer)
    bucket = await web.bus.shared(JournalStore).bucket()
    assert await bucket.get(f"{key_of('shop', 'boat')}.1")
    assert (await (await submit(web, kind, id=None)).result()).text == "sold"
    await sim.sleep(10)
    assert charges == ["boat"]


@simulated
async def test_submit_reads_once_and_writes_once(sim):
    kind = counting_shop([])
    web = await sim.node("web")
    await submit(web, kind, id="first")
    sim.link(delay_s=(0.01, 0.01))
    began_s = sim.now()
    await web.publish(Placed(), durable=True)
    write_s = sim.now() - began_s
    await submit(web, kind)
    assert sim.now() - began_s == pytest.approx(3 * write_s)


@simulated
async def test_request_reads_no_submitted_event_and_adds_no_consumer(sim):
    web = await host(sim, kind := counting_shop([]))
    await web.request(kind.sell, BOAT, to="shop", id="7")
    await sim.skip(DAY_S + 7200)
    await sim.sleep(600)
    with pytest.raises(TurnNotFound):
        await web.turn_state("7", Order)
    assert list((await web.bus.transport.subjects(LOG, ">")).values()) == [1]
    assert len(await web.bus.transport.consumer_positions(LOG)) == 2  # its events, and its retried dead letters


@pytest.mark.slow
@pytest.mark.parametrize("durable", [False, True])
def test_program_without_submit_imports_none_of_its_modules(durable):
    program = f"""
import asyncio, sys
from agentbus import Agent, Message, Node, rpc

class Order(Message, package="shop"):
    text: str

class Shop(Agent):
    @rpc(Order, Order, durable={durable})
    async def sell(self, order, ctx):
        return order

async def main():
    async with Node("memory://plain", agents=[Shop()]) as node:
        await node.request(Shop.sell, Order(), to="shop")

asyncio.run(main())
print(*sys.modules)
"""
    modules = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    own = {"_accepting", "_awaiting", "_handle", "_submitted_approval", "_submitted_events", "_submitting"}
    assert not {f"agentbus._turns.{name}" for name in own}.intersection(modules)
    assert ("agentbus._turns" in modules) == durable


@simulated
async def test_accepted_request_outlasts_a_crash_before_its_first_run(sim, monkeypatch):
    async def hang(*_):
        await asyncio.Event().wait()

    kind = counting_shop(charges := [])
    web = await sim.node("web")
    with monkeypatch.context() as patch:
        patch.setattr("agentbus._turns._durable_rpc.run", hang)
        await host(sim, kind)
        turn = await submit(web, kind)
        await sim.sleep(1)
        sim.crash("a")
    await sim.skip(2 * DAY_S)
    sweeper = await sim.node("sweeper")
    sweeper.bus.shared(JournalFeeds).ports["shop"] = sweeper._port().named("shop")
    await JournalSweeper(sweeper.bus, "shop").sweep(await sweeper.bus.shared(JournalStore).bucket())
    await host(sim, kind, "b")
    await turn.result()
    assert charges == ["boat"]


def pause_before_receipt(monkeypatch):
    """Pause the next acceptance when it has begun its journal. Return the event that lets it continue."""
    resumed, begin = asyncio.Event(), TurnJournal.begin

    async def begin_and_pause(*arguments):
        monkeypatch.setattr(TurnJournal, "begin", begin)
        result = await begin(*arguments)
        await resumed.wait()
        return result

    monkeypatch.setattr(TurnJournal, "begin", begin_and_pause)
    return resumed


@pytest.mark.parametrize("downtime_s", [0, 2 * DAY_S])
@simulated
async def test_request_outlasts_a_crash_and_a_sweep_between_its_journal_and_its_receipt(sim, monkeypatch, downtime_s):
    kind = counting_shop(charges := [])
    web = await sim.node("web")
    await host(sim, kind)
    pause_before_receipt(monkeypatch)
    turn = await submit(web, kind)
    await sim.sleep(1)
    sim.crash("a")
    await sim.skip(downtime_s)
    resumed = pause_before_receipt(monkeypatch)
    await host(sim, kind, "b")
    await sim.sleep(30)
    await JournalSweeper(web.bus, "shop").sweep(await web.bus.shared(JournalStore).bucket())
    resumed.set()
    await sim.sleep(30)
    assert (charges, await status(turn)) == (["boat"], "completed")


@simulated
async def test_submission_that_loses_its_receipt_to_a_request_never_runs(sim, monkeypatch):
    kind = counting_shop(charges := [])
    web = await sim.node("web")
    await host(sim, kind)
    resumed = pause_before_receipt(monkeypatch)
    turn = await submit(web, kind)
    await sim.sleep(0.1)
    await web.request(kind.sell, BOAT, to="shop", id="7")
    resumed.set()
    await sim.sleep(1)
    assert await status(turn) == "completed"
    assert not await (await TurnFinder.open(web)).unfinished()
    await sim.skip(DAY_S + 7200)
    await sim.sleep(600)
    await sim.stop("a")
    sim.broker.exchange._storage._consumers.clear()
    await host(sim, kind, "b")
    await sim.sleep(60)
    assert charges == ["boat"]
