"""Generate and edit the configuration of a realm's servers: JWT authentication, TLS 1.3 and limits.

This module does no I/O, and does not change the settings that it is given.
A configuration never holds a key, and its JWTs are public.

Reference: NATS documentation, "Decentralized JWT authentication", "TLS" and "Resolvers".
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, cast

from ..._support._disk_sync import default_sync_interval, with_sync
from ..._support._storage_defaults import HUB
from ...messaging._sites._config_syntax import Settings, Verbatim, config_text, include, overridden
from ...messaging._sites._site_server_config import PINGS, leaf_listener, server_name
from ...transports.embedded._log_levels import ROUTE_ATTEMPTS
from ...transports.embedded._websocket_config import websocket

_PINGS = {"ping_interval": "2s", "ping_max": 2}
"""The pings between the servers of a cluster. A hung server is dropped after about 6 s instead of nats-server's
default of about 90 s, so that its clients can be reached on other servers."""
_CLIENT_PINGS = {"ping_interval": "5s", "ping_max": 2}
"""A silent client is dropped after about 15 s instead of several minutes. Until then, it still gets requests."""
_CATCH_UP = {"max_outstanding_catchup": 4 << 20}
"""The data for an empty replica must not delay the pings on a slow link, or the servers would drop each other."""
_MACHINE_TLS = {"cert_file": "machine/machine.pem", "key_file": "machine/machine.key", "ca_file": "machine/ca.pem"}
_CERTIFICATE = {"cert_file": "../tls/server.pem", "key_file": "../tls/server.key"}
_CONTROL_LINE_BYTES = 32768
"""A client sends its JWT in one line. The JWT lists all agents and jobs, and can exceed the default of 4,096 bytes."""
_SHARED_WITH_SITES = (
    "max_connections",
    "max_payload",
    "max_control_line",
    "max_subscriptions",
    "authorization",
    "write_deadline",
)
MAX_SERVERS = 9
"""The size of the largest cluster."""
ROUTE_OFFSET = 2000
"""The distance from a server's port for clients to its port for the other servers."""
ACCOUNTS = "accounts.conf"
"""The part of a configuration that the operator's commands change: operator and accounts."""
NEW_REALM_DISK_BYTES = 16 << 30
"""The storage of each server of a new realm, in which all streams of a hub can grow to their full size."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerLimits:
    """The limits of one server.

    Attributes:
        connections: The number of simultaneous connections.
        payload: Bytes of a message with its headers.
        subscriptions: The number of subscriptions of one connection.
        auth_timeout_s: Seconds within which a client must authenticate.
        memory_bytes, disk_bytes: The storage limits of JetStream.
    """

    connections: int = 4096
    payload: int = 1 << 20
    subscriptions: int = 100_000
    auth_timeout_s: float = 5.0
    memory_bytes: int = 256 << 20
    disk_bytes: int = 8 << 30


def accounts(operator_jwt: str, system_account: str, jwts: Mapping[str, str], *, full: bool) -> str:
    """The text of ``accounts.conf``.

    Args:
        jwts: The accounts' JWTs, by public key.
        full: Whether servers store pushed JWTs in a folder, or hold them in memory only. A server can start with old
            JWTs, and would accept revoked keys. The servers therefore compare their stored JWTs every 2 s.
    """
    stored = {"type": "full", "dir": "./jwt", "allow_delete": False, "interval": "2s"}
    resolver: object = stored if full else "MEMORY"
    return config_text(
        {
            "operator": operator_jwt,
            "system_account": system_account,
            "resolver": resolver,
            "resolver_preload": dict(jwts),
        }
    )


def server(
    *,
    name: str,
    host: str,
    port: int,
    limits: ServerLimits,
    cluster: str = "",
    cluster_port: int = 0,
    routes: Sequence[str] = (),
    log: str = "",
) -> Settings:
    """Return one server's configuration. Paths are relative to the folder in which the server starts.

    Args:
        cluster: The cluster's name, or empty for a single server.
        cluster_port: The port for connections from the other servers.
        routes: The other servers, ``HOST:PORT``.
        log: Its log file; empty for standard error.
    """
    tls: dict[str, Any] = {
        **_CERTIFICATE,
        "ca_file": "../tls/ca.pem",
        "min_version": "1.3",
        "timeout": 5,
    }
    settings: dict[str, Any] = {
        "server_name": name,
        "host": host,
        "port": port,
        "tls": {**tls, "handshake_first": True},
        "jetstream": {
            "store_dir": "./jetstream",
            "max_memory_store": limits.memory_bytes,
            "max_file_store": limits.disk_bytes,
            "sync_interval": default_sync_interval(),
            **(_CATCH_UP if cluster else {}),
        },
        "max_connections": limits.connections,
        "max_payload": limits.payload,
        "max_control_line": _CONTROL_LINE_BYTES,
        "max_subscriptions": limits.subscriptions,
        "authorization": {"timeout": limits.auth_timeout_s},
        "write_deadline": "10s",
        **_CLIENT_PINGS,
        **({"log_file": log} if log else {}),
    }
    if cluster:
        settings["cluster"] = _cluster(cluster, host, cluster_port, tls, routes)
    head = Verbatim("# Written by agentbus realm init. Start it in this folder: nats-server -c server.conf")
    return {head: None, include(f"../{ACCOUNTS}"): None, **settings}


def _cluster(name: str, host: str, port: int, tls: Mapping[str, Any], routes: Sequence[str]) -> dict[str, Any]:
    return {
        "name": name,
        "host": host,
        "port": port,
        "tls": {**tls, "verify": True},
        **_PINGS,
        "routes": [f"nats-route://{route}" for route in routes],
    }


def missing_setting(settings: Settings) -> str:
    """Return a setting that `for_machine` needs and that a configuration lacks, or an empty string."""
    if not isinstance(settings.get("tls"), dict):
        return "tls"
    return "cluster.port" if "cluster" in settings and "port" not in settings["cluster"] else ""


def with_websocket(settings: Settings, port: int, origins: Sequence[str] = ()) -> Settings:
    """Return a configuration that includes ``server.conf`` and adds a WebSocket port for web pages.

    `settings` are those of ``server.conf``. Write the result to the same folder. Raises `ConfigurationError`.
    """
    return {
        include("server.conf"): None,
        "websocket": websocket(port, origins, host=listens(settings)[0], tls=_CERTIFICATE),
    }


def listens(settings: Settings) -> tuple[str, int]:
    """Return the host and port on which a server with this configuration listens."""
    return str(settings["host"]), int(settings["port"])


def differing_limits(settings: Settings, running: Mapping[str, Any]) -> list[str]:
    """The limits in a configuration that a running server does not have. `running` is the server's ``VARZ`` report."""
    storage = running.get("jetstream", {}).get("config", {}).get("max_storage")
    pairs = {name: (settings.get(name), running.get(name)) for name in ("max_connections", "max_payload")}
    pairs["max_file_store"] = (settings.get("jetstream", {}).get("max_file_store"), storage)
    return [name for name, (written, used) in pairs.items() if isinstance(written, int) and written != used]


def has_setting(settings: Settings, name: str, value: object) -> bool:
    """Return whether a configuration has this value, at the top level or in its ``jetstream`` block."""
    return value in (settings.get(name), settings.get("jetstream", {}).get(name))


def in_cluster(
    settings: Settings, *, name: str, port: int, cluster: str, routes: Sequence[str], listen: str = ""
) -> Settings:
    """Derive the configuration of a cluster member from the configuration of a single server or another member.

    Args:
        settings: The existing server's configuration.
        name, port: The name and port of the member.
        cluster, routes: As in `server`.
        listen: The address to listen on. The default is the existing server's address.
    """
    host = listen or settings["host"]
    changed: Settings = {
        "server_name": name,
        "host": host,
        "port": port,
        "cluster": _cluster(cluster, host, port + ROUTE_OFFSET, _tls_between_servers(settings), routes),
        "jetstream": {**({} if "cluster" in settings else _CATCH_UP), **settings["jetstream"]},
    }
    if leaves := settings.get("leafnodes"):
        changed["leafnodes"] = {**leaves, "port": leaves["port"] + port - settings["port"]}
    return overridden(settings, changed)


def _tls_between_servers(settings: Settings) -> Settings:
    return {word: value for word, value in settings["tls"].items() if word != "handshake_first"}


def with_client_pings(settings: Settings) -> Settings:
    """Add the pings that drop a silent client, unless the configuration has its own."""
    return settings if "ping_interval" in settings else {**_CLIENT_PINGS, **settings}


def for_machine(settings: Settings, address: str, pins: Sequence[str]) -> Settings:
    """Derive the configuration in a machine file, which is unpacked into the subfolder ``machine`` of the data folder.

    Args:
        settings: The server's configuration.
        address: The ``HOST:PORT`` at which clients reach the server.
        pins: The hashes of the keys that the cluster's servers may have.
    """
    # A server would advertise its IP addresses, which its certificate does not name.
    changed: Settings = {"tls": {**settings["tls"], **_MACHINE_TLS}, "client_advertise": address}
    for name in ("cluster", "leafnodes", "websocket"):
        if "tls" in settings.get(name, ()):
            changed[name] = {**settings[name], "tls": {**settings[name]["tls"], **_MACHINE_TLS}}
    if cluster := changed.get("cluster"):
        cluster["tls"]["pinned_certs"] = list(pins)
        cluster["advertise"] = f"{address.rpartition(':')[0]}:{cluster['port']}"
    moved = {include(f"../{ACCOUNTS}"): include(ACCOUNTS)}
    return {moved.get(Verbatim(key), key): value for key, value in overridden(settings, changed).items()}


def for_start(settings: Settings, sync_interval: str | None) -> Settings:
    """Return the configuration with which a machine starts its server. `sync_interval` replaces that setting."""
    # Report a server that is missing since the start as early as a lost one. By default, that takes an hour.
    settings = {"connect_error_reports": ROUTE_ATTEMPTS, **with_sync(settings)}
    if sync_interval is not None:
        settings["jetstream"] = {**settings["jetstream"], "sync_interval": sync_interval}
    return settings


def with_tag(settings: Settings, tag: str) -> Settings:
    """Add a tag, which the server reports in its status."""
    return overridden(settings, {"server_tags": [*tags_of(settings), tag]})


def tags_of(settings: Settings) -> list[str]:
    """Return the tags in a configuration."""
    tags = settings.get("server_tags", [])
    return [tags] if isinstance(tags, str) else tags


def needs_restart(old: Settings, new: Settings) -> bool:
    """Return whether two configurations differ in settings that a running nats-server cannot reload."""

    def fixed(settings: Settings) -> list[object]:
        cluster = {name: settings.get("cluster", {}).get(name) for name in ("name", "host", "port")}
        names = ("server_name", "host", "port", "jetstream", "leafnodes", "websocket", "max_subscriptions", "http")
        return [cluster, *map(settings.get, names)]

    return fixed(old) != fixed(new)


def as_hub(settings: Settings, host: str, port: int) -> Settings:
    """Give a server's configuration the hub's JetStream domain, and a TLS port for sites that dial `host`."""
    access = {"tls": _tls_between_servers(settings), "authorization": settings["authorization"]}
    changed = {
        "jetstream": {**settings["jetstream"], "domain": HUB},
        "leafnodes": {**leaf_listener(host, port), **access},
    }
    # A new member of a hub's cluster keeps the pings of its template, which may allow for slow sites.
    return overridden(settings, changed if settings["jetstream"].get("domain") == HUB else {**changed, **PINGS})


def as_site(hub: Settings, name: str, listen: str, port: int, remotes: Sequence[Mapping[str, Any]]) -> Settings:
    """Return the configuration of a site's server. It has the hub's limits, and reads only files in its own folder."""
    own_files = {"cert_file": "tls/server.pem", "key_file": "tls/server.key", "ca_file": "tls/ca.pem"}
    # A server disables JetStream for an account whose limit exceeds its own. The account's limit counts the space of
    # all the hub's servers, and the hub may become a cluster while the site runs.
    room = int(hub["jetstream"]["max_file_store"]) * MAX_SERVERS
    return {
        Verbatim("# Written by agentbus site. Start it in this folder: nats-server -c server.conf"): None,
        include(ACCOUNTS): None,
        "server_name": server_name(name),
        "host": listen,
        "port": port,
        "tls": {**hub["tls"], **own_files},
        "jetstream": {**hub["jetstream"], "store_dir": "./jetstream", "max_file_store": room, "domain": name},
        **{word: hub[word] for word in _SHARED_WITH_SITES if word in hub},
        "leafnodes": {"remotes": list(remotes)},
        **PINGS,
    }


def route_port(settings: Settings) -> int:
    """Return the port on which a cluster member accepts the other servers."""
    return int(settings["cluster"]["port"])


def with_routes(settings: Settings, routes: Sequence[str]) -> Settings:
    """Replace the routes of a cluster member, which are given as ``HOST:PORT``."""
    return {**settings, "cluster": {**settings["cluster"], "routes": [f"nats-route://{route}" for route in routes]}}


def with_listen_address(settings: Settings, old: str, new: str) -> Settings:
    """Move the listeners that are bound to the address `old`, which a server no longer has."""
    moved = {**settings, "host": new} if settings.get("host") == old else settings
    return {
        key: with_listen_address(cast("Settings", value), old, new) if isinstance(value, dict) else value
        for key, value in moved.items()
    }


def with_hosts(settings: Settings, hosts: Sequence[str]) -> Settings:
    """Replace the hosts in the cluster routes of a configuration. `hosts` has one entry for each server, in order."""
    if "cluster" not in settings:
        return settings
    ports = [route.rpartition(":")[2] for route in settings["cluster"]["routes"]]
    return with_routes(settings, [f"{host}:{port}" for host, port in zip(hosts, ports, strict=True)])
