"""Measure durable publishes on three servers with identities that are far apart.

The servers have the configuration of ``agentbus realm init``. Relays on loopback delay their routes, and the link of a
node that is not on its server's machine. For comparison, the benchmark times a ping through such a relay.

At each delay, a distant node must also start, change its connection as in a renewal, and handle every event. The exit
status is 1 if an event is lost or repeated, or if the log's leader changes.

A publish is one request. It travels to the node's server, from there to the leader, and from there to a follower. A
node with the role `agent` avoids the first of these round trips by connecting to its local server. If that server
fails, the node moves to another server and stays there.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from statistics import median

from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, Node, on
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.security import Identity, KeyPair
from agentbus.security.enroller import Enroller
from agentbus.security.realm import Layout, RealmFolder, Wanted, create
from agentbus.testing import RealmCluster
from agentbus.testing._nats_cluster import free_ports
from agentbus.testing._route_relays import RouteRelays
from agentbus.transports.nats import NatsTransport

LOG = "agentbus_far_log"
CALLS = 15
HANDLING_S = 60.0


class DelayingRelays(RouteRelays):
    round_trip_s = 0.0

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, passing: asyncio.Event) -> None:
        def write(data: bytes) -> None:
            if not writer.is_closing():
                writer.write(data)

        with suppress(OSError):
            while data := await reader.read(1 << 16):
                asyncio.get_running_loop().call_later(self.round_trip_s / 2, write, data)
        await asyncio.sleep(self.round_trip_s / 2)
        writer.close()


class FarCluster(RealmCluster):
    def __init__(self, realm: RealmFolder) -> None:
        super().__init__(realm, partitions=True)
        self._relays = self.relays = DelayingRelays(self._route_ports)

    async def start(self, *, timeout_s: float = 60.0) -> None:
        await self.relays.start()
        await super().start(timeout_s=timeout_s)

    async def distant_url(self, index: int) -> str:
        passing = asyncio.Event()
        passing.set()
        return f"tls://127.0.0.1:{await self.relays.listen(self._ports[index], passing, passing)}"

    def node(self, url: str, *agents: Agent) -> Node:
        pair = KeyPair.create()
        wanted = Wanted(key=pair.key, node=f"node-{pair.key.hex()[:8]}", role="agent", names=("reader",))
        return Node(url, identity=Identity(self._realm.enroll(pair, wanted, int(time.time()), 3600)), agents=agents)


class Reader(Agent):
    handled = 0

    @on(StringValue, durable="reader")
    async def count(self, event: StringValue, ctx: Context) -> None:
        self.handled += 1


async def median_ms(call: Callable[[], Awaitable[object]]) -> float:
    durations: list[float] = []
    for _ in range(CALLS):
        start_s = time.perf_counter()
        await call()
        durations.append(time.perf_counter() - start_s)
    return 1000 * median(durations)


async def measure(cluster: FarCluster) -> bool:
    leader = await cluster.leader(LOG, timeout_s=60)
    follower = (leader + 1) % len(cluster)
    distant = await cluster.distant_url(follower)
    urls = {"beside the leader": cluster.url_of(leader), "beside a follower": cluster.url_of(follower)}
    urls["far from a follower"] = distant
    for place, url in urls.items():
        async with cluster.node(url) as node:
            duration_ms = await median_ms(partial(node.publish, StringValue(), durable=True))
            print(f"  publish, {place:22}{duration_ms:6.0f} ms")
    reader, published = Reader(), CALLS * len(urls)
    async with cluster.node(",".join([await cluster.distant_url(index) for index in range(3)]), reader) as node:
        assert isinstance(node.transport, NatsTransport)
        await node.transport.renew()
        print(f"  {'ping':31}{await median_ms(node.transport.flush):6.0f} ms")
        deadline_s = time.monotonic() + HANDLING_S
        while reader.handled < published and time.monotonic() < deadline_s:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
    stable = await cluster.leader(LOG) == leader
    print(f"  {reader.handled} of {published} events were handled. The leader {'stayed' if stable else 'changed'}.")
    return stable and reader.handled == published


async def run(folder: Path, round_trips_ms: Sequence[int]) -> bool:
    realm = create(folder, Layout(realm="far"), now_s=int(time.time()), servers=3, ports=free_ports(6))
    identity, met = Identity.load(realm.enroller / "enroller.id"), True
    async with FarCluster(realm) as cluster, Node(identity=identity, agents={"enroller": Enroller(realm.enroller)}):
        for round_trip_ms in sorted(round_trips_ms):  # A shorter delay would reorder the bytes in flight.
            print(f"Round trip of {round_trip_ms} ms, medians of {CALLS} calls", flush=True)
            cluster.relays.round_trip_s = round_trip_ms / 1000
            met &= await measure(cluster)
    return met


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.delay", description=__doc__)
    parser.add_argument("--round-trips", type=int, nargs="+", default=[0, 35, 100, 160], metavar="MS")
    options = parser.parse_args()
    configure_logs("error")
    with tempfile.TemporaryDirectory() as folder:
        return 0 if asyncio.run(run(Path(folder, "realm"), options.round_trips)) else 1


if __name__ == "__main__":
    sys.exit(main())
