"""Waiting turns start by priority and tenant, on any host, and exactly once."""

import asyncio
from collections import Counter
from typing import NamedTuple

import pytest

from agentbus import Agent, Message, Node, Refused, rpc
from agentbus._support._line import Rank
from agentbus._turns._backlog import _service
from agentbus._turns._journal_store import JournalStore
from agentbus.agents._handler_context import bus_of
from agentbus.agents._ranks import rank_of
from agentbus.errors import DefinitionError
from agentbus.middleware import limit
from agentbus.testing import Simulation, explore
from harness.nats_server import NatsServer
from tests.entities.journal import simulated

RANKS = {"priority": "urgency", "tenant": "customer"}
RECORDS = "documents.parked.*"
signing = pytest.mark.parametrize("signed", [False, True])


class Document(Message, package="priorities"):
    name: str
    urgency: int
    customer: str
    text: str


class Start(NamedTuple):
    name: str
    node: str
    time_s: float


class Office:
    """`starts` lists the calls of the step of all its releases."""

    def __init__(self):
        self.starts = []

    def release(self, takes_s=1.0, sleeps_s=0.0, is_singleton=False, **options):
        office = self

        class Documents(Agent):
            singleton = is_singleton

            @rpc(Document, Document, **{"durable": True, "concurrency": 1} | options)
            async def process(self, document, ctx):
                if sleeps_s:
                    await ctx.sleep(sleeps_s)
                await ctx.step("work", self.work, document.name, ctx)
                return Document(name=document.name)

            async def work(self, name, ctx):
                office.starts.append(Start(name, ctx.node, ctx.now()))
                await asyncio.sleep(takes_s)

        self.method = Documents.process
        return {"documents": Documents()}

    async def submit(self, node, name, **fields):
        return await node.submit(self.method, Document(name=name, **fields), to="documents", id=name)

    async def submit_bulk(self, node, count, prefix="bulk", **fields):
        return [await self.submit(node, f"{prefix}{number}", **fields) for number in range(count)]

    async def starts_before(self, node, name, **fields):
        """Submit a document, and return how many others start before it."""
        before = len(self.starts)
        await (await self.submit(node, name, **fields)).result()
        return self.names.index(name) - before

    @property
    def names(self):
        return [start.name for start in self.starts]

    @property
    def repeated(self):
        return [name for name, count in Counter(self.names).items() if count > 1]


async def journals(node):
    return await bus_of(node).shared(JournalStore).bucket()


async def finish(turns):
    for turn in turns:
        await turn.result()


@signing
def test_urgent_turn_and_other_tenant_overtake_a_backlog(signed):
    async def scenario(sim):
        office, web = Office(), await sim.node("web")
        for name in "ab":
            await sim.node(name, agents=office.release(**RANKS))
        bulk = await office.submit_bulk(web, 40, customer="big")
        await sim.sleep(1.5)
        assert await office.starts_before(web, "urgent", urgency=1, customer="big") <= 1
        assert await office.starts_before(web, "small", customer="small") <= 3
        await finish(bulk)
        assert (len(office.starts), office.repeated) == (42, [])
        assert office.starts[-1].time_s - office.starts[0].time_s == pytest.approx(20, abs=0.5)

    Simulation(signed=signed).run(scenario)


@simulated
async def test_turns_of_one_rank_keep_their_order_and_a_low_priority_gets_every_tenth_start(sim):
    office, web = Office(), await sim.node("web")
    await sim.node("a", agents=office.release(priority=lambda document: document.urgency))
    turns = [await office.submit(web, "first")]
    turns += await office.submit_bulk(web, 2, "low", urgency=-1)
    turns += await office.submit_bulk(web, 20, "high")
    await finish(turns)
    high = [f"high{number}" for number in range(20)]
    assert office.names == ["first", *high[:9], "low0", *high[9:18], "low1", *high[18:]]


@simulated
async def test_request_with_a_waiting_caller_overtakes_too(sim):
    office, web = Office(), await sim.node("web")
    await sim.node("a", agents=office.release(**RANKS))
    await office.submit_bulk(web, 10)
    await web.request(office.method, Document(name="urgent", urgency=1), to="documents")
    assert office.names[:2] == ["bulk0", "urgent"]


@pytest.mark.slow
@signing
def test_backlog_survives_the_crash_of_all_hosts_in_its_order(signed):
    async def scenario(sim):
        office, web = Office(), await sim.node("web")
        await sim.node("a", agents=office.release(**RANKS))
        turns = await office.submit_bulk(web, 30)
        turns.append(await office.submit(web, "urgent", urgency=1))
        await sim.sleep(0.5)
        sim.crash("a")
        await sim.node("b", agents=office.release(**RANKS))
        await finish(turns)
        assert office.names.index("urgent") <= 2
        assert office.repeated == ["bulk0"]
        assert sim.now() < 35

    Simulation(signed=signed).run(scenario)


@simulated
async def test_turn_returns_soon_if_the_host_that_has_taken_it_crashes(sim):
    office, web = Office(), await sim.node("web")
    await sim.node("a", agents=office.release(**RANKS))
    turns = await office.submit_bulk(web, 2)
    await sim.sleep(1.5)
    sim.crash("a")
    await sim.node("b", agents=office.release(**RANKS))
    await finish(turns)
    assert office.names == ["bulk0", "bulk1", "bulk1"]
    assert sim.now() < 15


@pytest.mark.parametrize("overlap_s", [0, 3])
@pytest.mark.parametrize(("old", "new"), [({}, RANKS), (RANKS, {})], ids=["added", "removed"])
def test_waiting_turns_run_once_if_a_release_changes_the_ranks(old, new, overlap_s):
    async def scenario(sim):
        office, web = Office(), await sim.node("web")
        await sim.node("old", agents=office.release(**old))
        turns = await office.submit_bulk(web, 30)
        await sim.sleep(2.5)
        if overlap_s:
            await sim.node("new", agents=office.release(**new))
            await sim.sleep(overlap_s)
        await sim.stop("old")
        if not overlap_s:
            await sim.node("new", agents=office.release(**new))
        turns.append(await office.submit(web, "urgent", urgency=1))
        await finish(turns)
        assert sim.now() < 35
        await sim.sleep(2 * _service.FIRST_DELAY_S)
        assert (len(office.starts), office.repeated) == (31, [])
        assert office.names.index("urgent") < 15 or not new

    Simulation().run(scenario)


@simulated
async def test_turns_wait_for_longer_than_the_delay_of_their_events(sim):
    office, web = Office(), await sim.node("web")
    await sim.node("a", agents=office.release(takes_s=100, **RANKS))
    turns = await office.submit_bulk(web, 12)
    await sim.sleep(350)
    assert await office.starts_before(web, "urgent", urgency=1) == 0
    await finish(turns)
    assert [name for name in office.names if name != "urgent"] == [f"bulk{number}" for number in range(12)]


@simulated
async def test_woken_turns_wait_for_a_slot_by_priority(sim):
    office, web = Office(), await sim.node("web")
    await sim.node("a", agents=office.release(sleeps_s=100, **RANKS))
    turns = [*await office.submit_bulk(web, 20), await office.submit(web, "urgent", urgency=1)]
    await finish(turns)
    assert office.names.index("urgent") <= 1
    assert (len(office.starts), office.repeated) == (21, [])


@simulated
async def test_full_backlog_leaves_further_turns_in_the_log(sim, monkeypatch):
    monkeypatch.setattr(_service, "MAX_WAITING", 5)
    office, web = Office(), await sim.node("web")
    await sim.node("a", agents=office.release(**RANKS))
    turns = await office.submit_bulk(web, 20)
    assert 12 <= await office.starts_before(web, "urgent", urgency=1) <= 15
    await finish(turns)
    assert (len(office.starts), office.repeated) == (21, [])


@pytest.mark.slow
@signing
@pytest.mark.parametrize("concurrency", [2, 64])
def test_urgent_turn_and_other_tenant_overtake_a_backlog_at_a_limit(signed, concurrency):
    async def scenario(sim):
        office, web = Office(), await sim.node("web")
        for name in "ab":
            agents = office.release(takes_s=0, concurrency=concurrency, middleware=(limit(10),), **RANKS)
            await sim.node(name, agents=agents)
        bulk = await office.submit_bulk(web, 250, customer="big")
        await sim.sleep(15)
        assert await office.starts_before(web, "urgent", urgency=1, customer="big") <= 2
        assert await office.starts_before(web, "small", customer="small") <= 3
        await finish(bulk)
        assert (len(office.starts), office.repeated) == (252, [])
        assert office.starts[-1].time_s - office.starts[0].time_s == pytest.approx(25, abs=1)

    Simulation(signed=signed).run(scenario)


@simulated
async def test_backlog_of_a_limit_without_ranks_stays_queued(sim):
    office, web = Office(), await sim.node("web")
    await sim.node("a", agents=office.release(takes_s=0, concurrency=8, middleware=(limit(1),)))
    turns = await office.submit_bulk(web, 40)
    await sim.sleep(10.5)
    queued = await (await journals(web)).keys(RECORDS)
    assert sum("queued=" in key for key in queued) >= 24
    await finish(turns)
    assert (len(office.starts), office.repeated) == (40, [])


@simulated
async def test_tenant_at_its_limit_does_not_occupy_the_slots_of_other_tenants(sim):
    office, web = Office(), await sim.node("web")
    middleware = (limit(tenant_running=1),)
    await sim.node("a", agents=office.release(takes_s=100, concurrency=16, middleware=middleware, **RANKS))
    await office.submit_bulk(web, 100, customer="slow")
    await sim.sleep(2)
    await office.submit(web, "small", customer="small")
    await sim.sleep(0.1)
    assert office.names == ["bulk0", "small"]


@simulated
async def test_full_backlog_lets_the_turns_through_that_its_limit_wakes(sim, monkeypatch):
    monkeypatch.setattr(_service, "MAX_WAITING", 5)
    monkeypatch.setattr(_service, "AHEAD", 2)
    office, web = Office(), await sim.node("web")
    await sim.node("a", agents=office.release(takes_s=0, middleware=(limit(0.2),)))
    await finish(await office.submit_bulk(web, 25))
    assert (len(office.starts), office.repeated) == (25, [])
    assert sim.now() < 130


@simulated
async def test_singleton_is_not_reordered(sim):
    office, web = Office(), await sim.node("web")
    await sim.node("a", agents=office.release(is_singleton=True, **RANKS))
    await office.submit_bulk(web, 5)
    await (await office.submit(web, "urgent", urgency=1)).result()
    assert office.names.index("urgent") == 5


@simulated
async def test_queued_turns_count_as_the_backlog_of_their_method(sim):
    office, web = Office(), await sim.node("web")
    node = await sim.node("a", agents=office.release(takes_s=60, **RANKS))
    await office.submit_bulk(web, 10)
    await sim.sleep(15)
    backlog = node.statistics().agents["documents"].durables["turns-documents-process"]
    assert (backlog.waiting, backlog.retrying) == (9, 0)


@pytest.mark.parametrize(("options", "count", "records"), [({}, 5, 0), (RANKS, 1, 0), (RANKS, 5, 4)])
def test_record_is_stored_only_for_a_ranked_turn_that_waits(options, count, records):
    async def scenario(sim):
        office, web = Office(), await sim.node("web")
        await sim.node("a", agents=office.release(**options))
        await office.submit_bulk(web, count)
        await sim.sleep(0.5)
        assert len(await (await journals(web)).keys(RECORDS)) == records

    Simulation().run(scenario)


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({"priority": lambda document: 1 // document.urgency}, "priority= of process has raised ZeroDivisionError"),
        ({"priority": lambda document: document.urgency or 0.5}, "priority of process is a float"),
        ({"tenant": lambda document: document.urgency or [1]}, "tenant of process is a list"),
    ],
)
def test_request_without_a_valid_rank_fails_alone(options, cause):
    async def scenario(sim):
        office, web = Office(), await sim.node("web")
        await sim.node("a", agents=office.release(**options))
        turns = await office.submit_bulk(web, 3, urgency=1)
        with pytest.raises(Refused, match=cause):
            await (await office.submit(web, "bad")).result()
        await finish(turns)
        assert office.names == ["bulk0", "bulk1", "bulk2"]

    Simulation().run(scenario)


@simulated
async def test_extreme_priorities_and_long_tenants_are_shortened(sim):
    class Documents(Agent):
        @rpc(Document, Document, durable=True, priority=lambda _: 10**30, tenant="text")
        async def process(self, document, ctx):
            return Document(urgency=rank_of(ctx).priority, customer=rank_of(ctx).tenant)

    node = await sim.node("a", agents=[Documents()])
    one, other = [await node.request(Documents.process, Document(text="x" * 5000 + end)) for end in "12"]
    assert Rank(one.urgency, one.customer[:3]) == Rank(2**31 - 1, "xxx")
    assert (len(one.customer), one.customer == other.customer) == (128, False)


async def lookup(document):
    return 1


@pytest.mark.parametrize(
    ("options", "remedy"),
    [
        ({"priority": "urgent"}, "name of an integer field"),
        ({"priority": "customer"}, "name of an integer field"),
        ({"priority": 5}, "write a function"),
        ({"tenant": "costumer"}, "has the fields name, urgency, customer"),
        ({"tenant": lookup}, "regular function"),
        ({"tenant": "customer", "durable": False}, "Add durable=True"),
    ],
)
def test_wrong_rank_fails_at_import(options, remedy):
    with pytest.raises(DefinitionError, match=remedy):
        Office().release(**options)


@pytest.mark.slow
@pytest.mark.sampled(1)
@signing
def test_every_turn_ends_under_faults(signed):
    async def scenario(sim):
        office, web = Office(), await sim.node("web")
        for name in "ab":
            await sim.node(name, agents=office.release(takes_s=0.5, **RANKS))
        turns = await office.submit_bulk(web, 6)
        async with sim.chaos("a", "b"):
            turns += await office.submit_bulk(web, 6, "urgent", urgency=1)
            await sim.sleep(3)
        assert [(await turn.state()).status for turn in turns] == ["completed"] * 12

    explore(scenario, runs=10, signed=signed)


@pytest.mark.slow
async def test_hosts_continue_each_others_deliveries_on_nats_and_rank_a_large_request(tmp_path):
    office, server = Office(), NatsServer(tmp_path)
    server.start()
    try:
        async with asyncio.timeout(_service.FIRST_DELAY_S / 2), Node(server.url, name="web") as web:
            async with Node(server.url, name="a", agents=office.release(takes_s=3600, **RANKS), drain_s=0.01) as a:
                turns = await office.submit_bulk(web, 20)
                turns.append(await office.submit(web, "urgent", urgency=1, text="large " * 300_000))
                await queued(a, 20)
            async with Node(server.url, name="b", agents=office.release(takes_s=0, **RANKS)):
                await finish(turns)
    finally:
        server.stop(kill=True)
    assert office.repeated == ["bulk0"]
    assert office.names.index("urgent") <= 4


async def queued(node, count):
    """Wait until the bucket has this many records of queued turns."""
    async with (await journals(node)).watch(RECORDS) as changes:
        async for _ in changes:
            if not (count := count - 1):
                return
