"""Partitions of `Cluster` and `RealmCluster`: the relays alone, and real servers behind them."""

from __future__ import annotations

import asyncio
import time
from contextlib import AsyncExitStack
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from agentbus.errors import ConfigurationError, ServerFailed
from agentbus.security.realm._creation import create
from agentbus.security.realm._permissions import Layout
from agentbus.testing import Cluster, RealmCluster
from agentbus.testing._nats_cluster import free_ports
from agentbus.testing._route_relays import RouteRelays
from agentbus.transports.nats._transport import NatsTransport


async def create_stream(cluster: Cluster, name: str, subject: str) -> None:
    request = {"name": name, "subjects": [subject], "num_replicas": 3, "max_bytes": 1 << 20}
    while "error" in await cluster._asked(0, f"STREAM.CREATE.{name}", request):  # pyright: ignore[reportPrivateUsage]
        pass


async def leader_seen_by(cluster: Cluster, index: int, stream: str) -> str:
    reply = await cluster._asked(index, f"STREAM.INFO.{stream}", {})  # pyright: ignore[reportPrivateUsage]
    return reply.get("cluster", {}).get("leader", "")


async def settled_leader(cluster: Cluster, stream: str) -> int:
    """Return the stream's leader, once both followers have caught up with it."""
    while True:
        leader = await cluster.leader(stream, timeout_s=60.0)
        reply = await cluster._asked(0, f"STREAM.INFO.{stream}", {})  # pyright: ignore[reportPrivateUsage]
        followers = reply.get("cluster", {}).get("replicas", [])
        if [follower["current"] and not follower.get("lag") for follower in followers] == [True, True]:
            return leader


class Greetings:
    """One client on each server. Each client records which other clients it has received a greeting from."""

    def __init__(self, transports: list[NatsTransport]) -> None:
        self.received: set[tuple[str, int, int]] = set()
        self._transports = transports
        self._changed = asyncio.Event()
        for index, transport in enumerate(transports):
            transport.subscribe("greeting.>", lambda subject, *_, index=index: self._receive(subject, index))

    def _receive(self, subject: str, receiver: int) -> None:
        _, word, sender = subject.split(".")
        if int(sender) != receiver:
            self.received.add((word, int(sender), receiver))
            self._changed.set()

    def paths(self, word: str) -> set[tuple[int, int]]:
        return {(sender, receiver) for found, sender, receiver in self.received if found == word}

    def send(self, word: str) -> None:
        for index, transport in enumerate(self._transports):
            transport.send(f"greeting.{word}.{index}", b"")

    async def wait(self, word: str, paths: set[tuple[int, int]]) -> None:
        while not paths <= self.paths(word):
            self._changed.clear()
            await self._changed.wait()


@pytest.mark.slow
async def test_partition_holds_exactly_the_named_directions_until_heal() -> None:
    everywhere = {(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)}
    async with Cluster(3, partitions=True) as cluster, AsyncExitStack() as stack:
        transports = [NatsTransport(cluster.url_of(index), name=f"n{index}") for index in range(3)]
        for transport in transports:
            await transport.connect()
            stack.push_async_callback(transport.close)
        greetings = Greetings(transports)
        while greetings.paths("ready") != everywhere:  # the subscriptions must reach the other servers
            greetings.send("ready")
            await asyncio.gather(*(transport.flush() for transport in transports))
        for word, first, second, one_way, held in [
            ("alone", [0], [1, 2], False, {(0, 1), (1, 0), (0, 2), (2, 0)}),
            ("deaf", [1, 2], [0], True, {(1, 0), (2, 0)}),
            ("bridge", [0], [2], False, {(0, 2), (2, 0)}),
        ]:
            cluster.partition(first, second, one_way=one_way)
            for later in (word, f"{word}-2", f"{word}-3"):  # further rounds give a leak time to show
                greetings.send(later)
                await greetings.wait(later, everywhere - held)
            assert greetings.paths(word) == everywhere - held
            cluster.heal()
            await greetings.wait(word, everywhere)


@pytest.mark.extended
@pytest.mark.parametrize("secure", [False, True])
async def test_partition_deposes_the_leader_also_after_a_restart(secure: bool, tmp_path: Path) -> None:
    if secure:
        realm = create(
            tmp_path / "realm", Layout(realm="plant"), now_s=int(time.time()), servers=3, ports=free_ports(6)
        )
        cluster, names = RealmCluster(realm, partitions=True), ["plant-1", "plant-2", "plant-3"]
    else:
        cluster, names = Cluster(3, partitions=True), ["server-0", "server-1", "server-2"]
    stream = "agentbus_plant_dead"
    async with cluster:
        await cluster.restart(0)  # the other servers gossip about a server that joins
        # The stream is created after the restart. A replica that is killed right after its creation can return with an
        # empty Raft log, and nats-server then elects no leader until all three servers can vote.
        await create_stream(cluster, stream, "plant.dead.>")
        deposed = await settled_leader(cluster, stream)
        majority = [index for index in range(3) if index != deposed]
        cluster.partition([deposed], majority)
        while await leader_seen_by(cluster, majority[0], stream) in ("", names[deposed]):
            pass
        cluster.heal()
        while (seen := await leader_seen_by(cluster, deposed, stream)) in ("", names[deposed]):
            pass
        assert names.index(seen) in majority


@pytest.mark.slow
async def test_elect_makes_each_server_the_leader() -> None:
    async with Cluster(3) as cluster:
        await create_stream(cluster, "things", "things")
        for index in (1, 0, 2):
            await cluster.elect("things", index, timeout_s=60.0)
            assert await leader_seen_by(cluster, index, "things") == f"server-{index}"


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("kind", [Cluster, RealmCluster])
async def test_start_waits_for_a_route_that_is_ready_after_the_quorum(kind, tmp_path):
    probes = []

    class LateRoute(kind):
        async def _agree(self):
            await super()._agree()
            self.partition([0], [1])

        async def _has_route(self, source, target):
            found = await super()._has_route(source, target)
            if (source, target) == (0, 1):
                probes.append(found)
                self.heal()
            return found

    servers = 3
    if kind is RealmCluster:
        layout = Layout(realm="plant")
        servers = create(tmp_path / "realm", layout, now_s=int(time.time()), servers=3, ports=free_ports(6))
    async with LateRoute(servers, partitions=True):
        assert probes[:1] == [False]
        assert probes[-1]


async def test_elect_is_refused_with_identities(tmp_path: Path) -> None:
    realm = create(tmp_path / "realm", Layout(realm="plant"), now_s=int(time.time()))
    with pytest.raises(ConfigurationError, match=r"Call leader\(\)"):
        await RealmCluster(realm).elect("things", 0)


async def test_relays_advertise_an_address_that_refuses_routes() -> None:
    relays = RouteRelays(free_ports(3))
    await relays.start()
    try:
        settings = [relays.settings(index) for index in range(3)]
        assert len({route for each in settings for route in each["routes"]}) == 6
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection("127.0.0.1", urlsplit(f"//{settings[0]['advertise']}").port)
    finally:
        await relays.stop()


def test_partition_without_relays_names_the_argument(tmp_path: Path) -> None:
    cluster = Cluster(3, folder=tmp_path)
    with pytest.raises(ConfigurationError, match="partitions=True"):
        cluster.partition([0], [1, 2])
    with pytest.raises(ConfigurationError, match="partitions=True"):
        cluster.heal()


@pytest.mark.extended
async def test_partition_and_elect_refuse_what_cannot_be_done() -> None:
    async with Cluster(3, partitions=True) as cluster:
        for first, second in [([0], [0, 1]), ([], [1]), ([0], [3]), ([-1], [0])]:
            with pytest.raises(ConfigurationError, match="separate groups"):
                cluster.partition(first, second)
        with pytest.raises(ServerFailed, match="leader of stream missing"):
            await cluster.elect("missing", 0, timeout_s=0.3)
