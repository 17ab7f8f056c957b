"""The writes of a site reach the hub on subjects that members cannot use themselves."""

from __future__ import annotations

import pytest

from agentbus.errors import PayloadTooLarge, Unauthorized
from agentbus.transports.nats._snapshots import private_inbox, request
from harness.site_network import SiteNetwork

from .test_write_isolation import connected
from .write_matrix import CHECKPOINTS, MEMBER

OWN, RESERVED = (f"$KV.plant_checkpoints.{agent}.state" for agent in ("greeter", "till"))
INPUT = "plant.shard.press.in.0"


@pytest.mark.extended
async def test_a_write_from_a_site_is_stored_once_or_refused_at_once(tmp_path):
    sites, options = ("north", "south"), ("--job", "press")
    async with SiteNetwork(tmp_path, sites, secure=True, realm="plant", realm_options=options) as network:
        for sequence, place in enumerate((*sites, "hub"), 1):
            async with connected(network.identity("shop", **MEMBER), network.url(place)) as shop:
                for subject in (f"$JS.hub.API.{OWN}", INPUT):
                    assert (await request(shop, subject, b"no message id"))["seq"] == sequence

        async with connected(network.identity("shop", **MEMBER), network.url("north")) as shop:
            hub = shop.in_domain("hub")
            with pytest.raises(Unauthorized):
                await hub.store(RESERVED, b"0", message_id="forbidden")
            for prefix in ("_R_.relay.north", "_R_.uplink"):
                shop.send(f"{prefix}.{RESERVED}", b"0")
            await hub.store(OWN, b"1", message_id="behind the refused writes")
            assert await hub.last(CHECKPOINTS, RESERVED) is None

            for expected in (None, 3):
                with pytest.raises(PayloadTooLarge):
                    await hub.store(INPUT, bytes(shop.max_payload - 100), message_id="a", expected=expected)
            assert (await hub.store(INPUT, bytes(shop.max_payload - 290), message_id="a")).sequence == 4

            network.uplinks["north"].cut()
            await network.linked("north", up=False)
            with private_inbox(shop) as (inbox, receive):
                for subject in (f"$JS.hub.API.{OWN}", INPUT):
                    shop.send(subject, b"", inbox)
                    *_, headers = await receive()
                    assert headers["Status"] == "503"
