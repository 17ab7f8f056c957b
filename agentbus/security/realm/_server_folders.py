"""Change the addresses, routes and TLS certificate in the folder ``servers/`` of a realm."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from ipaddress import ip_address
from pathlib import Path

from ...errors import ConfigurationError
from ...messaging._sites._config_syntax import Settings, config_text, parse_config
from ...messaging._sites._site_server_config import join_address, split_address
from .._credentials import read_secret, write_secret
from . import _server_config as server_files
from ._certificates import check_host, end_of, hosts_of, server_certificate


class ServerFolders:
    """The folder ``servers/``, which has a subfolder for each server, and the certificate that the servers share.

    Methods that change addresses return the new URLs, which the caller must store in the realm's state.
    """

    def __init__(self, path: Path) -> None:
        self.path = path

    def server(self, number: int) -> Path:
        """Return the folder of a server. Numbers start at 1."""
        return self.path / str(number)

    def certificate(self) -> str:
        """Read the servers' certificate in PEM format. Raises `ConfigurationError`."""
        return read_secret(self.path / "tls" / "server.pem", "create one with agentbus realm renew")

    def renew_certificate(self, ca: str, ca_key: str, hosts: Sequence[str], now_s: int) -> datetime:
        """Issue a certificate for `hosts` and for the hosts of the current certificate. Returns its expiry time."""
        names = list(dict.fromkeys([*hosts, *hosts_of(self.certificate())]))
        certificate, key = server_certificate(ca, ca_key, names, datetime.fromtimestamp(now_s, UTC))
        for name, text in (("server.key", key), ("server.pem", certificate)):
            write_secret(self.path / "tls" / name, text)
        return end_of(certificate)

    def set_hosts(self, hosts: Sequence[str], urls: Sequence[str]) -> tuple[str, ...]:
        """Give each server a new host, and keep the ports of the current `urls`."""
        changed = [*urls]
        numbers = [number for number, url in enumerate(urls, 1) if url]
        for number, host, listen in zip(numbers, hosts, listen_addresses(hosts, "", ""), strict=True):
            old = urls[number - 1]
            changed[number - 1] = f"tls://{join_address(host, port_of(old))}"
            settings = server_files.with_hosts(self.config(number), [*map(_bracketed, hosts)])
            if listen and host != host_of(old):
                settings = server_files.with_listen_address(settings, host_of(old), listen)
            self.write_config(number, settings)
        return tuple(changed)

    def set_routes(self, urls: Mapping[int, str]) -> None:
        """Give the servers with these numbers and URLs routes to one another, and to no other server."""
        configs = {number: self.config(number) for number in urls}
        routes = [join_address(host_of(url), server_files.route_port(configs[number])) for number, url in urls.items()]
        for number, settings in configs.items():
            self.write_config(number, server_files.with_routes(settings, routes))

    def form_cluster(self, realm: str, hosts: Sequence[str], url: str, listen: str) -> tuple[str, ...]:
        """Derive a configuration for each host from the configuration of the single server at `url`."""
        port = port_of(url)
        ports = [port + number if host == hosts[0] else port for number, host in enumerate(hosts)]
        single = self.config(1)
        first = server_files.listens(single)[0]
        addresses = listen_addresses(hosts, listen, first)
        routes = [join_address(host, at + server_files.ROUTE_OFFSET) for host, at in zip(hosts, ports, strict=True)]
        for number, at in enumerate(ports, 1):
            self.server(number).mkdir(mode=0o700, exist_ok=True)
            member = server_files.in_cluster(
                single, name=f"{realm}-{number}", port=at, cluster=realm, routes=routes, listen=addresses[number - 1]
            )
            self.write_config(number, member)
        return tuple(f"tls://{join_address(host, at)}" for host, at in zip(hosts, ports, strict=True))

    def config(self, number: int) -> Settings:
        """Read a server's configuration. Raises `ConfigurationError`, also if it lacks what the commands change."""
        path = self.server(number) / "server.conf"
        settings = parse_config(read_secret(path, "restore it from a backup"), path)
        if missing := server_files.missing_setting(settings):
            raise ConfigurationError(
                f"{path} lacks the setting {missing}. Add the setting to this file under exactly that name, "
                "because agentbus does not read included files."
            )
        return settings

    def write_config(self, number: int, settings: Settings) -> None:
        """Replace a server's configuration. Raises `ConfigurationError`."""
        write_secret(self.server(number) / "server.conf", config_text(settings))


def hosts_of_servers(hosts: Sequence[str], servers: int) -> list[str]:
    """The host of each server. Raises `ConfigurationError`."""
    if len(hosts) not in (1, servers):
        raise ConfigurationError(f"{len(hosts)} hosts for {servers} servers: name one for all, or one for each")
    for host in hosts:
        check_host(host)
    return [*hosts] * servers if len(hosts) == 1 else [*hosts]


def listen_addresses(hosts: Sequence[str], given: str, default: str = "127.0.0.1") -> list[str]:
    """Return the address on which each server listens. Servers on different hosts must be able to reach one another."""
    if given or len({*hosts}) == 1:
        return [given or default] * len(hosts)
    if all(map(is_loopback, hosts)):
        return [*hosts]
    return ["::" if any(":" in host for host in hosts) else "0.0.0.0"] * len(hosts)


def is_loopback(host: str) -> bool:
    """Return whether a host can be reached only from the same machine."""
    with suppress(ValueError):
        return ip_address(host).is_loopback
    return host == "localhost"


def uplink_addresses(uplink: str, urls: Sequence[str]) -> list[tuple[str, int]]:
    """Return the host and port at which sites reach each server. `uplink` is the address of the first server."""
    (host, port), hosts = split_address(uplink), [host_of(url) for url in urls if url]
    return [(host, port + number) if own == hosts[0] else (own, port) for number, own in enumerate(hosts)]


def port_of(url: str) -> int:
    return int(url.rpartition(":")[2])


def host_of(url: str) -> str:
    """Return the host of a server's URL. An IPv6 address is returned without brackets."""
    return url.removeprefix("tls://").rpartition(":")[0].strip("[]")


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host
