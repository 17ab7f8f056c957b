"""A node starts and stores data although the first server that it picks is cut off from the cluster."""

import asyncio
import random

import pytest

from agentbus import Node
from agentbus.storage import Bucket
from agentbus.testing import Cluster
from agentbus.transports.nats import NatsTransport, _storage_monitor


class InOrder(random.Random):
    def shuffle(self, x):
        """Keep the order of the URL's servers."""


def elections_won(cluster, index):
    return (cluster._home(index) / "server.log").read_text().count("Self is new JetStream cluster metadata leader")


@pytest.mark.extended
async def test_node_leaves_a_cut_off_server_while_it_opens_its_first_stream(monkeypatch):
    monkeypatch.setattr(_storage_monitor, "DEPOSED_S", 3600.0)  # the slow path, for a node that opens no stream

    async def put(name):
        async with Node(transport=NatsTransport(url, rng=InOrder())) as node:
            bucket = await Bucket.open(node.transport, name, realm="agentbus", timeout_s=90)
            await bucket.put("a", b"Ada")
            return (await bucket.get("a")).value

    async with Cluster(3, partitions=True) as cluster:
        # The cluster's leader is the hardest case, because it keeps answering for a while.
        *others, cut = sorted(range(3), key=lambda index: elections_won(cluster, index))
        url = ",".join(map(cluster.url_of, (cut, *others)))
        async with Node(cluster.url) as node:
            for name, leader in (("led-here", cut), ("led-there", others[0])):
                bucket = await Bucket.open(node.transport, name, realm="agentbus", replicas=3, timeout_s=90)
                await cluster.elect(bucket.stream, leader, timeout_s=90)
        cluster.partition([cut], others)
        assert await asyncio.gather(*map(put, ("led-here", "led-there", "new"))) == [b"Ada"] * 3
