"""Read which servers run, and the size and replicas of a realm's streams. No system account is needed.

JetStream reports the replicas of each stream, but not the servers that hold none. Such servers are found in two ways.
An identity lists the addresses of all servers, so each address is tried. Without identities, every server answers a
request for the statistics of the client's own account. A stopped server without a replica is then not seen.
Through a forwarded port, no other address is tried, and the servers answer a similar request.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from time import time
from typing import Any, cast
from urllib.parse import urlsplit

from ..errors import ConfigurationError, StorageFailed, Unauthorized
from ..messaging._durable._realm_streams import realm_streams
from ..transports.nats._api_calls import list_all
from ..transports.nats._jetstream import ApiError
from ..transports.nats._quorum import peer_id, responsive_servers
from ..transports.nats._snapshots import until_replicated
from ..transports.nats._stream_configuration import lent_factor
from ..transports.nats._transport import NatsTransport
from ._queries import CommandConnection

SAFE_REPLICAS = 3
"""A stream with this many replicas survives the loss of one server."""
CONNECT_S = 4.0
"""A server that accepts no connection within this many seconds counts as offline."""
SILENT_S = 15.0
"""A replica that has not answered its leader for this many seconds counts as offline."""
_STATISTICS = "$SYS.REQ.ACCOUNT.PING.STATZ", b'{"include_unused":true}'
_CONNECTIONS = "$SYS.REQ.ACCOUNT.PING.CONNZ", b'{"limit":1}'
"""Every server answers both requests. In a realm with identities, an operator may send only the second."""


@dataclass(frozen=True, slots=True)
class ServerStatus:
    """A server. Its version is empty if the server did not answer, and its host is known only with identities.

    The same holds for the time at which its TLS certificate expires.
    """

    name: str
    online: bool
    version: str = ""
    host: str = ""
    certificate_expires_s: float | None = None

    def __str__(self) -> str:
        return f"{self.name} on {self.host}" if self.host else self.name


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamStatus:
    """A stream and its replicas.

    Attributes:
        max_bytes, max_messages: The limits, or -1 if there is none.
        lent: The factor by which the limits include room that only handlers may use. See `StreamState.lent`.
        refuses_when_full: Whether the stream refuses new messages at a limit, instead of dropping old ones.
        replicas: The configured number of replicas, or 0 if no server that holds the stream answers.
        leader: The server that accepts writes, or an empty string if there is none.
        servers: The servers that hold a replica.
        offline: Those of `servers` that are offline.
        lag: The number of operations by which the slowest replica that is online is behind the leader.
        silent: Those of `servers` that have not answered the leader in the last few seconds.
    """

    name: str
    messages: int = 0
    bytes: int = 0
    max_bytes: int = -1
    max_messages: int = -1
    lent: float = 1.0
    refuses_when_full: bool = False
    replicas: int = 0
    leader: str = ""
    servers: tuple[str, ...] = ()
    offline: tuple[str, ...] = ()
    lag: int = 0
    silent: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ClusterState:
    """The servers and a realm's streams. If the streams could not be listed, `error` gives the reason.

    `clock_ahead_s` is the time by which the local clock is ahead of the broker's clock.
    """

    servers: Sequence[ServerStatus]
    streams: Sequence[StreamStatus]
    error: str = ""
    clock_ahead_s: float = 0.0

    @property
    def offline(self) -> set[str]:
        """The names of the servers that do not answer, or that hold a replica which is offline."""
        return {each.name for each in self.servers if not each.online}.union(*(each.offline for each in self.streams))

    @property
    def wanted_replicas(self) -> int:
        """The number of replicas that each stream should have on these servers."""
        return min(SAFE_REPLICAS, len(self.servers))

    @property
    def underreplicated(self) -> list[StreamStatus]:
        """The streams that have fewer replicas than `wanted_replicas`."""
        return [stream for stream in self.streams if 0 < stream.replicas < self.wanted_replicas]


async def read_cluster(link: CommandConnection, realm: str, timeout_s: float, urls: Sequence[str] = ()) -> ClusterState:
    """Read the servers and the realm's streams. `urls` are the servers' addresses in a realm with identities.

    Raises:
        ConfigurationError: The broker is not a NATS server.
        Unauthorized: This connection may not list streams.
    """
    transport = link.transport
    if not isinstance(transport, NatsTransport):
        raise ConfigurationError(f"{transport.url} has no servers. Use embedded:// or a nats:// URL.")
    try:
        infos, error = await list_streams(link, realm, timeout_s), ""
    except StorageFailed as failure:
        infos, error = [], str(failure)
    ahead_s = min(
        (time() - datetime.fromisoformat(info["ts"]).timestamp() for info in infos if "ts" in info), default=0.0
    )
    names = {url: f"{realm}-{number}" for number, url in enumerate(urls, 1)}
    name_replicas(infos, names.values())
    streams = [_stream_status(info, transport.server_name, ()) for info in infos]
    holders = {name for stream in streams for name in stream.servers}
    offline = {name for stream in streams for name in stream.offline}
    if urls:
        found = await _try_addresses(transport, names, CONNECT_S)
        if transport.server_name in names.values() and {*transport.url.split(",")} != {*filter(None, urls)}:
            found = await _with_other_servers(link, transport, found, names, timeout_s)
    else:
        found = await _ask_servers(link, transport, _STATISTICS, holders - offline, timeout_s)
    servers = {name: ServerStatus(name, name not in offline) for name in holders} | {each.name: each for each in found}
    # JetStream is slow to mark the replicas of a killed server as offline.
    offline = {name for name, server in servers.items() if not server.online}
    streams = [_stream_status(info, transport.server_name, offline) for info in infos]
    return ClusterState([servers[name] for name in sorted(servers)], streams, error, ahead_s)


async def incomplete_streams(link: CommandConnection, state: ClusterState, timeout_s: float) -> list[str]:
    """Return the streams of which a server does not have a complete copy within `timeout_s`.

    A leader reports a replica as current while that replica waits to be copied. Each server is therefore asked, through
    a temporary consumer. If this user may not create a consumer, the leader's report counts.
    """

    async def is_complete(stream: StreamStatus) -> bool:
        try:
            async with asyncio.timeout(timeout_s):
                await until_replicated(cast("NatsTransport", link.transport), stream.name, in_use=True)
        except Unauthorized, ApiError:
            return not stream.lag
        except TimeoutError, StorageFailed:
            return False
        return True

    streams = [stream for stream in state.streams if stream.replicas > 1 and stream.leader]
    complete = await asyncio.gather(*map(is_complete, streams))
    return [stream.name for stream, done in zip(streams, complete, strict=True) if not done]


async def list_streams(link: CommandConnection, realm: str, timeout_s: float) -> list[Mapping[str, Any]]:
    """Return JetStream's information on the realm's streams. An unavailable stream has only a name, and no state."""
    entries, missing = await list_all(link, "STREAM.LIST", "streams", timeout_s)
    return realm_streams(realm, [*({"config": {"name": name}} for name in missing), *entries])


def name_replicas(infos: Sequence[Mapping[str, Any]], servers: Collection[str]) -> None:
    """Fill in the replicas' names. A restarted leader knows an absent server only by a hash of its name."""
    names = {peer_id(name): name for name in servers}
    for info in infos:
        cluster: dict[str, Any] = info.get("cluster") or {}
        replicas: list[dict[str, Any]] = cluster.get("replicas") or []
        for replica in replicas:
            replica["name"] = names.get(replica.get("peer", ""), replica["name"])


def is_offline(replica: Mapping[str, Any], offline_servers: Collection[str]) -> bool:
    """Return whether a replica in JetStream's information on a stream or a consumer is offline."""
    return replica.get("offline") or replica["name"] in offline_servers or replica.get("active", 0) > SILENT_S * 1e9


def _stream_status(info: Mapping[str, Any], own_server: str, offline_servers: Collection[str]) -> StreamStatus:
    config = info["config"]
    if "state" not in info:
        return StreamStatus(name=config["name"])
    cluster: dict[str, Any] = info.get("cluster") or {}
    leader: str = cluster.get("leader", "") if cluster.get("name") else own_server
    followers: list[dict[str, Any]] = cluster.get("replicas") or []
    offline = [each["name"] for each in followers if is_offline(each, offline_servers)]
    return StreamStatus(
        name=config["name"],
        messages=info["state"]["messages"],
        bytes=info["state"]["bytes"],
        max_bytes=config["max_bytes"],
        max_messages=config.get("max_msgs", -1),
        lent=lent_factor(config),
        refuses_when_full=config.get("discard") == "new",
        replicas=config["num_replicas"],
        leader=leader,
        servers=tuple(sorted({leader, *(each["name"] for each in followers)} - {""})),
        offline=tuple(offline),
        silent=tuple(sorted({each["name"] for each in followers} - responsive_servers(info))),
        lag=max((each.get("lag", 0) for each in followers if each["name"] not in offline), default=0),
    )


async def _try_addresses(transport: NatsTransport, names: Mapping[str, str], timeout_s: float) -> list[ServerStatus]:
    """Connect to each address of the transport. `names` has the names for the servers that do not answer."""
    urls = transport.url.split(",")
    greetings = await asyncio.gather(*(transport.server_info(url, timeout_s=timeout_s) for url in urls))
    return [
        ServerStatus(
            name=info["server_name"] if info else names.get(url, url),
            online=bool(info),
            version=info["version"] if info else "",
            host=urlsplit(url).hostname or "",
            certificate_expires_s=info["certificate_expires_s"] if info else None,
        )
        for url, info in zip(urls, greetings, strict=True)
    ]


async def _with_other_servers(
    link: CommandConnection,
    transport: NatsTransport,
    reached: Sequence[ServerStatus],
    names: Mapping[str, str],
    timeout_s: float,
) -> list[ServerStatus]:
    """Add the realm's servers that this connection has no address for, and give each server its host in the realm."""
    hosts = {name: urlsplit(url).hostname or "" for url, name in names.items() if url}
    asked = await _ask_servers(link, transport, _CONNECTIONS, hosts, timeout_s)
    return [replace(each, host=hosts[each.name]) for each in (*asked, *reached) if each.name in hosts]


async def _ask_servers(
    link: CommandConnection,
    transport: NatsTransport,
    query: tuple[str, bytes],
    expected: Collection[str],
    timeout_s: float,
) -> list[ServerStatus]:
    """Ask all servers for their names. The `expected` servers are offline if they miss three requests."""
    answers: dict[str, dict[str, Any]] = {}
    with suppress(Unauthorized):
        for _ in range(3):
            bodies = await link.collect(*query, timeout_s=timeout_s)
            answers |= {server["name"]: server for server in (json.loads(body)["server"] for body in bodies)}
            if not bodies or {transport.server_name, *expected} <= answers.keys():
                break
    if (own := answers.get(transport.server_name)) is None:  # This user may not ask, or there is no system account.
        return [ServerStatus(transport.server_name, True)]
    return [ServerStatus(name, False) for name in expected if name not in answers] + [
        ServerStatus(name, True, server["ver"])
        for name, server in answers.items()
        if server.get("jetstream") and all(server.get(key) == own.get(key) for key in ("cluster", "domain"))
    ]
