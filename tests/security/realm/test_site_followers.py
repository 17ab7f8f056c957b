"""A site's permissions let it pull the values of the hub's buckets through the uplink."""

import pytest

from harness.site_network import SiteNetwork
from harness.waiting import poll_until

from .test_site_writes import OWN
from .test_write_isolation import connected
from .write_matrix import CHECKPOINTS, MEMBER


@pytest.mark.slow
async def test_site_follows_a_bucket_of_the_hub(tmp_path):
    sizes = [10, 20, 30, 300_000, 40, 50]
    received = []
    async with (
        SiteNetwork(tmp_path, ("north",), secure=True, realm="plant", realm_options=("--job", "press")) as network,
        connected(network.identity("shop", **MEMBER), network.url("north")) as shop,
    ):
        hub = shop.in_domain("hub")
        await hub.store(OWN, bytes(5), message_id="listed")
        await hub.follow(CHECKPOINTS, [OWN, f"{OWN}.*"], lambda message: received.append(len(message.body)))
        for size in sizes:
            await hub.store(f"{OWN}.{size}", bytes(size), message_id=str(size))
        await poll_until(lambda: len(received) > len(sizes))
    assert received == [5, *sizes]
