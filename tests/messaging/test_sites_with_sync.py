"""A hub and a site whose servers flush every write."""

import os

import pytest

from agentbus.messaging._durable._site_setup import set_up_streams
from agentbus.messaging._sites._site_placement import Placement
from harness.site_network import SiteNetwork
from harness.waiting import until
from tests.runtime.singletons.till import Fare, PlainTill, pay


@pytest.mark.slow
@pytest.mark.timeout(300)
async def test_new_site_that_syncs_copies_a_backlog_and_sends_a_large_event(default_sync, tmp_path):
    async with SiteNetwork(tmp_path) as network:
        async with network.node("hub", "office") as office:
            await pay(office, range(100))
        for place in (Placement("north"), Placement("hub", sites=("north",))):  # New sources start without a pause.
            async with network.connection(place.domain) as transport:
                await set_up_streams(transport, "default", Placement(place.domain, hub=place.domain))
                await set_up_streams(transport, "default", place)
        at_hub, at_site = PlainTill(), PlainTill()
        async with (
            network.node("hub", "office", agents=[at_hub]),
            network.node("north", "shop", agents=[at_site]) as shop,
        ):
            await shop.publish(Fare(number=100, padding=os.urandom(1_500_000)), durable=True)
            await until(lambda: len(at_hub.numbers) == len(at_site.numbers) == 101, within_s=180)
    assert sorted(at_hub.numbers) == sorted(at_site.numbers) == [*range(101)]
