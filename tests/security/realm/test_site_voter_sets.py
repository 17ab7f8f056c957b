"""A site receives the voter sets of a hub whose stream has gone back to earlier sequence numbers."""

import pytest

from agentbus.security.electorate._voter_set_follower import epochs_stream
from agentbus.transports.nats._snapshots import call
from harness.site_network import PatientNode, SiteNetwork
from harness.waiting import poll_until

STREAM = epochs_stream("default")


@pytest.mark.slow
@pytest.mark.extended
async def test_site_follows_the_voter_sets_of_a_restored_hub(tmp_path):
    async with SiteNetwork(tmp_path, secure=True) as network, network.connection("hub") as hub:
        identity = network.identity("till")
        async with PatientNode(network.url("north"), identity=identity):
            for name in "abcde":
                network.identity(name)
                await poll_until(lambda name=name: identity.electorate.votes(name))
            config = (await call(hub, f"STREAM.INFO.{STREAM}"))["config"]
            await call(hub, f"STREAM.DELETE.{STREAM}")
            await call(hub, f"STREAM.CREATE.{STREAM}", config)
            network.identity("latecomer")
            await poll_until(lambda: identity.electorate.votes("latecomer"))
