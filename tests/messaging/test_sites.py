"""Durable events and buckets of a hub and a site, on real servers whose uplink works."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from functools import partial
from unittest.mock import AsyncMock

import pytest
from structlog.testing import capture_logs

from agentbus import Agent, Context, Message, Node, on, rpc
from agentbus.errors import ConfigurationError, Conflict, DeadlineExceeded
from agentbus.market import EscrowClient, EscrowLedger, audit
from agentbus.messaging._durable import _site_monitor
from agentbus.messaging._durable._realm_event_history import follow_history
from agentbus.messaging._durable._site_setup import set_up_streams
from agentbus.messaging._durable._trimming import _copies
from agentbus.messaging._sites._site_placement import Placement
from agentbus.sharding import Journal, ShardJob
from agentbus.storage import Bucket, Put
from agentbus.testing._nats_cluster import free_ports
from agentbus.transport import StreamLimits
from harness.site_network import PatientNode, SiteNetwork, Uplink
from harness.waiting import poll_until
from tests.runtime.singletons.test_stable_ids import Books, Order, Shop
from tests.runtime.singletons.till import Till, pay

pytestmark = pytest.mark.slow


class Note(Message, package="sitetest"):
    text: str
    data: bytes = b""


class Reader(Agent):
    def __init__(self, heard, broken=()):
        self.heard, self.broken = heard, broken

    @on(Note, durable="reader", max_deliver=1)
    async def read(self, note: Note, ctx: Context) -> None:
        if ctx.node in self.broken:
            raise ValueError("broken")
        self.heard.append((ctx.node, note.text, len(note.data), ctx.delivery.attempt))


class Writer(Agent):
    def __init__(self, turns):
        self.turns = turns

    @rpc(Note, Note, durable=True)
    async def write(self, note: Note, ctx: Context) -> AsyncIterator[Note]:
        self.turns.append(ctx.node)
        yield note


@contextlib.asynccontextmanager
async def copying(folder):
    """Run a hub and the site "north", whose streams are in contact."""
    async with SiteNetwork(folder) as network:
        # A source that was added before the uplink came up pauses for half a minute. A new source starts at once.
        for place in (Placement("north"), Placement("hub", sites=("north",))):
            async with network.connection(place.domain) as transport:
                await set_up_streams(transport, "default", Placement(place.domain, hub=place.domain))
                await set_up_streams(transport, "default", place)
        yield network


@pytest.fixture
async def network(tmp_path):
    async with copying(tmp_path) as running:
        yield running


async def test_events_and_history_reach_both_places_and_a_large_event_takes_one_attempt(network):
    heard, entries = [], []
    with capture_logs() as logs:
        async with (
            network.node("hub", "office", agents=[Reader(heard)]) as office,
            network.node("north", "till", agents=[Reader(heard)]) as till,
        ):
            assert (office.site, till.site) == ("hub", "north")
            await till.publish(Note(text="scan", data=bytes(3_000_000)), durable=True)
            await office.publish(Note(text="price"), durable=True)
            await poll_until(lambda: len(heard) == 4)
            following = await follow_history(office.transport, "default", entries.append)
            await poll_until(lambda: {entry.node for entry in entries} == {"office", "till"})
            following.stop()
    notes = (("price", 0), ("scan", 3_000_000))
    assert sorted(heard) == [(node, *note, 1) for node in ("office", "till") for note in notes]
    assert not [line for line in logs if line["log_level"] == "error"]


async def test_turns_and_returned_letters_stay_at_their_place(network):
    heard, turns, broken = [], [], ["till"]
    async with (
        network.node("hub", "office", agents=[Reader(heard)]) as office,
        network.node("north", "till", agents=[Reader(heard, broken), Writer(turns)]) as till,
    ):
        async with till.stream(Writer.write, Note(text="turn"), to="writer") as reply:
            assert [note.text async for note in reply] == ["turn"]
        # The letter of this event fits into no single message when it is returned.
        size = till.transport.max_payload - 200
        await till.publish(Note(text="sale", data=bytes(size)), durable=True)
        await poll_until(till.dead_letters.ls)
        assert await office.dead_letters.ls() == []
        broken.clear()
        await till.dead_letters.retry((await till.dead_letters.ls())[0].number)
        await poll_until(lambda: len(heard) == 2)
        await till.publish(Note(text="last"), durable=True)
        await poll_until(lambda: len(heard) == 4)
        assert await office.transport.subjects(office.streams.log, ">") == {"default.log.sitetest-Note": 2}
    assert turns == ["till"]
    assert sorted(each[:2] for each in heard) == [(n, text) for n in ("office", "till") for text in ("last", "sale")]


async def test_buckets_and_sharded_jobs_are_at_the_hub_unless_a_site_is_named(network):
    async with network.node("hub", "office") as office, network.node("north", "till") as till:
        theirs = await Bucket.open(till.transport, "seats", realm="default")
        ours = await Bucket.open(office.transport, "seats", realm="default")
        await theirs.create("a1", b"Ada")
        for bucket in (ours, theirs):
            with pytest.raises(Conflict):
                await bucket.create("a1", b"Grace")
        await theirs.put("a2", b"Alan")
        await theirs.commit([Put("a3", b""), Put("a4", b"")])
        assert await theirs.keys() == await ours.keys() == ("a1", "a2", "a3", "a4")

        own = await Bucket.open(till.transport, "seats", realm="default", site=till.site)
        assert await own.keys() == ()
        with pytest.raises(ConfigurationError, match=r"site 'north'.*hub"):
            await Bucket.open(till.transport, "seats", realm="default")

        job = ShardJob(name="sums", shards=1)
        journal = Journal(till.transport, "default", job)
        await journal.ensure()
        await journal.put(0, b"1", message_id="one")
        assert await journal.counts() == await Journal(office.transport, "default", job).counts() == {0: 1}


async def test_a_lost_log_is_created_again_with_its_sources(network):
    heard = []
    async with network.node("north", "till", agents=[Reader(heard)]) as till, network.node("hub", "office") as office:
        deadline = asyncio.get_running_loop().time() + 30
        await till.transport._stream.api(f"STREAM.DELETE.{till.streams.log}", {}, "not deleted", deadline)
        await asyncio.gather(*(node.publish(Note(text=node.name), durable=True) for node in (till, office)))
        await poll_until(lambda: {each[1] for each in heard} == {"till", "office"})
        log = await till.transport.stream_layout(till.streams.log)
    assert (log.subjects, set(log.sources)) == ((), {"", "hub"})


async def test_a_ledger_is_audited_from_a_site_and_its_client_names_the_uplink(network):
    async with network.node("north", "bank", agents={"ledger": EscrowLedger(issuer="bank")}) as bank:
        escrow = EscrowClient(bank, timeout_s=60)
        await escrow.open("opens", "alice")
        await escrow.transfer("pays", "bank", "alice", 10)
        result = await audit(bank.transport)
        assert (result.sound, result.issued) == (True, 10)
        network.uplinks["north"].cut()
        with pytest.raises(DeadlineExceeded, match="'north' needs the uplink"):
            await EscrowClient(bank, timeout_s=0.1).transfer("offline", "bank", "alice", 10)
        network.uplinks["north"].restore()


async def test_an_update_extends_the_retention_of_a_running_site(network):
    await network.add("north", "--update", "--alone", "30d")
    async with network.connection("north") as north:
        for kind in ("out", "log"):
            assert (await north.stream_state(f"agentbus_default_{kind}")).limits.max_age_s >= 60 * 86400


@pytest.mark.parametrize("readers", [{"north"}, {"north", "hub"}], ids=["only the site", "its own log too"])
async def test_the_hub_counts_the_events_that_it_drops_on_request_while_a_site_is_offline(
    network, monkeypatch, readers
):
    async def is_copied(number):
        return (await office.transport.stream_state(office.streams.log)).last >= number + 1

    if "hub" in readers:
        monkeypatch.setattr(_copies, "layout_of", AsyncMock(return_value=None))
    network.uplinks["north"].cut()
    limits = StreamLimits(max_messages=20, shrink=True, drop_unfinished=True)
    with capture_logs() as logs:
        async with network.node("hub", "office", durable=limits) as office:
            for number in range(20):
                await office.publish(Note(text="waiting"), durable=True)
                await poll_until(partial(is_copied, number))
            lost = office.statistics().lost
    drops = [line for line in logs if "were dropped" in line["event"]]
    assert lost >= 3
    assert {line["reader"] for line in drops} == readers


async def test_a_node_probes_after_a_reconnect_and_then_periodically(tmp_path, monkeypatch):
    monkeypatch.setattr(_site_monitor, "ANSWER_S", 0.01)
    monkeypatch.setattr(_site_monitor, "PROBE_S", 3600.0)
    probes = []
    async with SiteNetwork(tmp_path, sites=()) as network, network.connection("hub") as observer:
        observer.subscribe("default.log.probe", lambda *message: probes.append(message))
        await observer.flush()
        host, _, port = network.url("hub").rpartition(":")
        proxy = Uplink(*free_ports(1), int(port))
        await proxy.open()
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(proxy.close)
            node = await stack.enter_async_context(PatientNode(f"{host}:{proxy.port}"))
            await node.streams.ensure()
            await poll_until(lambda: probes)
            proxy.cut()
            await poll_until(lambda: not node.transport.connected)
            await observer.flush()
            before = len(probes)
            proxy.restore()
            await poll_until(lambda: len(probes) > before)

            monkeypatch.setattr(_site_monitor, "PROBE_S", 0.05)
            await node.publish(Note(text="first"), durable=True)  # Its probe ends the long pause.
            await poll_until(lambda: len(probes) > before + 5)
        assert (await observer.stream_state("agentbus_default_out")).messages == 1


async def test_without_sites_the_site_is_empty_and_no_other_can_be_named():
    async with Node("memory://no-sites") as node:
        assert node.site == ""
        await Bucket.open(node.transport, "till", realm="agentbus", site=node.site)
        with pytest.raises(ConfigurationError, match="no JetStream domain"):
            await Bucket.open(node.transport, "till", realm="agentbus", site="north")


async def test_checkpointed_singleton_refuses_a_candidate_at_another_site(network):
    async with network.node("north", "first", agents=[Till()]) as first, network.node("hub", "office") as office:
        await pay(office, [1])
        async with network.node("north", "second", agents=[standby := Till()]):
            with pytest.raises(ConfigurationError, match="is at the site 'north', but this node is at 'hub'"):
                await office.add(Till())
            await first.stop()
            await poll_until(lambda: standby.numbers == [1])


async def test_event_that_is_handled_at_two_places_causes_two_events(network):
    places = {"hub": Books(), "north": Books()}
    async with (
        network.node("hub", "office", agents=[Shop(failures=1), places["hub"]]) as office,
        network.node("north", "till", agents=[shop := Shop(failures=1), places["north"]]),
    ):
        await office.publish(Order(), durable=True)
        await poll_until(lambda: len(shop.times) == 2 and all(len(set(books.ids)) == 2 for books in places.values()))
    assert [len(books.ids) for books in places.values()] == [2, 2]
