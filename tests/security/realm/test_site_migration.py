"""A site needs neither a command nor its uplink to continue after an upgrade."""

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus.runtime import _migration as migration
from agentbus.runtime._migration import outdated_streams
from agentbus.transports.nats._domain_access import jetstream_of
from harness.site_network import SiteNetwork
from harness.waiting import poll_until, until
from tests.runtime.test_migration import Shop

pytestmark = pytest.mark.slow


async def forget_version(network, place):
    async with network.connection(place) as transport:
        await jetstream_of(transport).change("agentbus_plant_log", lambda config: {**config, "metadata": {}}, 30)


async def is_migrated(network, place):
    async with network.connection(place) as transport:
        return not await outdated_streams(transport, "plant")


async def handle_an_order_offline(network):
    shop = Shop()
    async with network.node("north", "till", agents=[shop]) as node:
        await node.publish(StringValue(value="tea"), durable=True)
        await until(lambda: shop.orders == ["tea"])


@pytest.fixture(autouse=True)
def no_ping_wait(monkeypatch):
    monkeypatch.setattr(migration, "PING_S", 0.0)


async def test_first_node_of_an_offline_site_migrates_only_that_site(tmp_path):
    async with SiteNetwork(tmp_path, realm="plant") as network:
        network.uplinks["north"].cut()
        for place in ("hub", "north"):
            await forget_version(network, place)
        await handle_an_order_offline(network)
        assert (await is_migrated(network, "north"), await is_migrated(network, "hub")) == (True, False)


@pytest.mark.extended
async def test_offline_site_with_identities_works_and_is_migrated_when_its_uplink_returns(tmp_path):
    async with SiteNetwork(tmp_path, secure=True, realm="plant") as network:
        await network.enroller.stop()
        network.uplinks["north"].cut()
        await forget_version(network, "north")
        await handle_an_order_offline(network)
        assert not await is_migrated(network, "north")
        network.uplinks["north"].restore()
        await network.linked("north")
        async with network.new_enroller():
            await poll_until(lambda: is_migrated(network, "north"))
