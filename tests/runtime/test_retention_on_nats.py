"""On real servers, each durable event is handled or was refused: on one server, in a cluster and at a site."""

import asyncio
import contextlib
from dataclasses import replace

import nats
import pytest

from agentbus import Node, StreamLimits
from agentbus.errors import StorageFull
from agentbus.messaging._durable._site_setup import set_up_streams
from agentbus.messaging._sites._site_placement import Placement, in_domain
from agentbus.testing import Cluster
from agentbus.transports._extensions import extensions_of
from agentbus.transports.nats._domain_access import DomainAccess, jetstream_of
from harness.nats_server import NatsServer
from harness.site_network import SiteNetwork
from harness.waiting import poll_until, until
from tests.runtime.test_full_log import checkpointed, entity, invoices_of
from tests.runtime.test_retention import (
    LOG,
    NAMES,
    Order,
    billing,
    click,
    count_in,
    customers,
    invoicing,
    invoicing_entity,
    mailing,
    offer,
)

pytestmark = pytest.mark.slow
LARGE = 1_100_000
SMALL = StreamLimits(max_bytes=1 << 20)
FIGURES = pytest.mark.parametrize(
    ("limits", "count", "size"),
    [(SMALL, 3000, 600), (StreamLimits(max_bytes=3 << 20), 30, LARGE)],
    ids=["small", "large"],
)


@pytest.fixture
def server(tmp_path):
    running = NatsServer(tmp_path).start()
    yield running
    running.stop()


async def offer_at_once(node, count, size):
    """Like `offer`, with several publishers."""
    found = await asyncio.gather(
        *(offer(node, range(start, count, 10), size) for start in range(10 if size < LARGE else 0))
    )
    found = found or [await offer(node, range(count), size)]
    return sorted(number for accepted, _ in found for number in accepted), next((e for _, e in found if e), None)


async def fill_and_drain(shop, office, reader, count, size, blamed=""):
    """Offer more events than fit while their reader is absent, and then let the reader return."""
    handled = []
    async with office([reader(handled)]):
        pass
    accepted, refusal = await offer_at_once(shop, count, size)
    assert (blamed or NAMES[reader]) in str(refusal)

    async def is_accepted():
        return (await offer(shop, [count], size))[0]

    async with office([reader(handled)]):
        await until(lambda: len(handled) >= len(accepted))
        await poll_until(is_accepted)
        await until(lambda: count in handled)
    assert sorted(handled) == [*accepted, count]


@pytest.mark.extended
@FIGURES
@pytest.mark.parametrize("servers", [1, 3])
async def test_each_event_for_an_absent_reader_is_handled_or_refused(servers, limits, count, size):
    async with Cluster(servers) as cluster, Node(cluster.url, durable=limits) as shop:
        await fill_and_drain(
            shop, lambda agents: Node(cluster.url, agents=agents, durable=limits), billing, count, size
        )


@contextlib.asynccontextmanager
async def small_sites(folder, limits, *, secure=False):
    """Run a hub and the site "north" with small streams, which are in contact."""
    async with SiteNetwork(folder, secure=secure) as network:
        async with network.connection("hub") as hub:
            for domain in ("north", "hub"):
                for kind, factor in (("log", 1), ("out", 1), ("content", 4), ("content_out", 4)):
                    size = factor * limits.max_bytes
                    await jetstream_of(in_domain(hub, domain)).change(
                        f"agentbus_default_{kind}", lambda config, size=size: {**config, "max_bytes": size}, 30.0
                    )
        # A source that was added before the uplink came up pauses for half a minute. A new source starts at once.
        for place in (Placement("north"), Placement("hub", sites=("north",))):
            async with network.connection(place.domain) as transport:
                await set_up_streams(transport, "default", replace(place, hub=place.domain, sites=()))
                await set_up_streams(transport, "default", place)
        yield network


@pytest.mark.extended
@FIGURES
@pytest.mark.parametrize("secure", [False, True])
async def test_each_event_of_a_site_is_handled_at_the_hub_or_refused(tmp_path, secure, limits, count, size):
    async with small_sites(tmp_path, limits, secure=secure) as network, network.node("north", "shop") as shop:
        office = lambda agents: network.node("hub", "office", agents=agents)  # noqa: E731
        await fill_and_drain(shop, office, billing, count, size, "uplink to hub")


async def drain_own_events(shop, office, sent):
    """Fill the log with orders for an absent agent, which then publishes two invoices to itself for each order."""
    async with office():
        pass
    accepted, refusal = await offer_at_once(shop, 120, 20_000)
    assert refusal is not None
    async with office():
        await until(lambda: {*sent} == {*invoices_of(accepted, 2)}, within_s=200)


@pytest.mark.extended
async def test_full_log_of_a_cluster_grows_for_an_entity_that_reads_its_own_events():
    sent = []
    async with Cluster(3) as cluster, Node(cluster.url, durable=SMALL) as shop:
        await drain_own_events(shop, lambda: Node(cluster.url, agents=[entity(2, 20_000, sent)], durable=SMALL), sent)
        assert 1 < (await shop.transport.stream_state(LOG)).lent < 5


@pytest.mark.extended
@pytest.mark.parametrize("place", ["hub", "north"])
@pytest.mark.parametrize("secure", [False, True])
async def test_full_outbox_grows_for_a_singleton_that_reads_its_own_events(tmp_path, secure, place):
    sent = []
    async with small_sites(tmp_path, SMALL, secure=secure) as network, network.node(place, "shop") as shop:
        await drain_own_events(
            shop, lambda: network.node(place, "office", agents=[checkpointed(2, 20_000, sent)]), sent
        )
        assert 1 < (await shop.transport.stream_state(shop.streams.written)).lent < 5


@pytest.mark.extended
async def test_offline_site_keeps_its_events_and_a_hub_without_nodes_does_not_block_it(tmp_path):
    handled = []
    async with small_sites(tmp_path, SMALL) as network, network.node("north", "shop") as shop:
        async with network.node("hub", "office", agents=[billing(handled)]):
            pass
        await offer(shop, range(5))
        await click(shop, 150, 20_000)  # Only the shop can trim the hub's log.
        network.uplinks["north"].cut()
        accepted, refusal = await offer(shop, range(5, 60), 20_000)
        assert "uplink to hub" in str(refusal)
        assert "--max-bytes out=SIZE" in str(refusal)
        network.kill("hub")  # Its newest copies were removed by a purge with a filter.
        await network.start("hub")
        network.uplinks["north"].restore()
        async with network.node("hub", "office", agents=[billing(handled)]):
            await until(lambda: accepted[-1] in handled)
    assert sorted(handled) == [*range(5), *accepted]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("purges_patterns", [True, False])
async def test_forgotten_events_hold_only_their_own_space(server, monkeypatch, purges_patterns):
    monkeypatch.setattr(DomainAccess, "purges_patterns", purges_patterns)
    absent, handled, broken = [], [], {0, 20}
    async with Node(server.url, agents=[billing(absent, topic="eu.*", durable="old")], durable=SMALL):
        pass
    async with Node(server.url, agents=[billing(handled, broken)], durable=SMALL) as office:
        await offer(office, range(1000, 1010), topic="eu.fr")
        assert (await offer(office, range(150), 20_000))[1] is None
        await until(lambda: len(handled) == 158)

        async def only_broken_events_remain():
            return (await office.transport.consumer_position(LOG, "billing--retention-Order")).unsettled == len(broken)

        await poll_until(only_broken_events_remain)
        assert await count_in(office, "default.log.*.eu.fr") == 10
        assert (await office.transport.after(LOG, "default.log.retention-Order", 11)).sequence == 31


@pytest.mark.extended
@pytest.mark.parametrize("handler", [invoicing, invoicing_entity])
async def test_log_that_another_language_has_filled_completely_drains(server, handler):
    sent, accepted, limits = [], [], StreamLimits(max_bytes=200_000)
    office = lambda: Node(server.url, agents=[handler(100), mailing(sent, 0)], durable=limits)  # noqa: E731
    async with office():
        pass
    client = await nats.connect(server.url)
    for size in (10_000, 1000, 0):
        with contextlib.suppress(nats.errors.Error):
            while True:
                body = Order(number=30 * (len(accepted) + 1), data=bytes(size)).SerializeToString()
                await client.jetstream().publish("default.log.retention-Order", body)
                accepted.append(30 * (len(accepted) + 1))
    await client.close()
    async with office() as node:
        with pytest.raises(StorageFull):
            await node.publish(Order(data=bytes(300_000)), durable=True, timeout_s=1)
        await until(lambda: {*sent} == {*accepted})


async def test_lent_room_outlasts_a_node_that_may_shrink_and_ends_with_a_new_size(server):
    async def size_with(limits):
        async with Node(server.url, durable=limits) as node:
            await node.streams.ensure()
            state = await node.transport.stream_state(LOG)
            return state.limits.max_bytes, state.limits.max_messages, state.lent

    limits = StreamLimits(max_bytes=100_001, shrink=True)
    await size_with(limits)
    async with Node(server.url, durable=limits) as node:
        for lent in (1.25, 1.5625, 1.25):
            await extensions_of(node.transport).lend_room(LOG, lent)
    assert await size_with(limits) == (156_252, -1, 1.5625)
    assert await size_with(SMALL) == (SMALL.max_bytes, -1, 1.0)


async def test_entity_keeps_the_new_events_of_a_recreated_log(server):
    handled = []
    async with Node(server.url, agents=[customers(handled)], durable=SMALL) as office:
        await offer(office, range(5))
        await until(lambda: len(handled) == 5)
    async with Node(server.url, durable=SMALL) as shop:
        await shop.transport._call_if_permitted(f"STREAM.DELETE.{LOG}", {}, 5.0)
        await offer(shop, range(5, 50))
        await click(shop, 100, 20_000)
        assert await count_in(shop, "default.log.retention-Order") == 45
