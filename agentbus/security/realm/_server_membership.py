"""Add a server to a realm's folder, or retire one. `_cluster_resizing` changes the running cluster.

A server's number is never used again, because nats-server can lose acknowledged messages if a removed server returns
under its old name (nats-server issue 7545). A retired server leaves an empty entry in the realm's URLs, so that the
other servers keep their numbers.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from ...errors import ConfigurationError
from ...messaging._sites._site_server_config import join_address, split_address
from .._credentials import read_secret
from . import _server_config as server_files
from ._certificates import check_host, hosts_of
from ._machine_files import CERTIFICATE
from ._operator_folder import RealmFolder
from ._server_folders import ServerFolders, host_of, is_loopback, listen_addresses, port_of
from ._state_file import RealmState


def new_address(realm: RealmFolder, address: str) -> tuple[str, int]:
    """Parse ``HOST`` or ``HOST:PORT``. The default is the first server's port. Raises `ConfigurationError`."""
    urls = [*realm.state.server_urls.values()]
    has_port = address.count(":") == 1 or address.startswith("[")
    host, port = split_address(address) if has_port else (address, port_of(urls[0]))
    if is_loopback(check_host(host)) != is_loopback(host_of(urls[0])):
        raise ConfigurationError(
            f"servers on {host} and {host_of(urls[0])} cannot reach each other, because only one of these is a "
            "loopback address. Use another host."
        )
    if port + server_files.ROUTE_OFFSET >= 1 << 16:
        raise ConfigurationError(f"port {port} is too high, because a server also uses its port plus 2000.")
    return host, port


def number_at(realm: RealmFolder, host: str, port: int) -> int | None:
    """Return the number of the server at an address, if there is one."""
    wanted = f"tls://{join_address(host, port)}".lower()
    return next((number for number, url in realm.state.server_urls.items() if url.lower() == wanted), None)


def find_server(realm: RealmFolder, word: str) -> int:
    """Return the number of a current or retired server with this host, address or name. Raises `ConfigurationError`."""
    state, wanted = realm.state, word.lower()
    urls = state.server_urls
    found = [
        number for number, url in urls.items() if url.lower() == f"tls://{wanted}" or host_of(url).lower() == wanted
    ]
    if len(found) == 1:
        return found[0]
    for number in () if found else range(len(state.public.urls), 0, -1):
        names = [state.server_name(number)]
        with suppress(ConfigurationError):  # Only its certificate still has the host of a retired server.
            names += [] if number in urls else hosts_of(read_secret(realm.server(number) / CERTIFICATE, ""))[:1]
        if wanted in map(str.lower, names):
            return number
    servers = ", ".join(f"{state.server_name(number)} on {host_of(url)}" for number, url in urls.items())
    problem = f"several servers run on {word}" if found else f"the realm has no server {word!r}"
    raise ConfigurationError(f"{problem}. Use one of these server names: {servers}.")


def add_to_folder(realm: RealmFolder, host: str, port: int, listen: str, now_s: int) -> int:
    """Add a server with the settings of the first server, and return its number. Raises `ConfigurationError`."""
    servers = ServerFolders(realm.folder / "servers")
    with realm.exclusive():
        state, number = realm.state, len(realm.public.urls) + 1
        first, first_url = min(state.server_urls.items())
        template = servers.config(first)
        hosts = [*map(host_of, state.server_urls.values()), host]
        listen = listen_addresses(hosts, listen, server_files.listens(template)[0])[-1]
        settings = server_files.in_cluster(
            template, name=state.server_name(number), port=port, cluster=state.public.realm, routes=(), listen=listen
        )
        uplinks = state.uplinks
        if uplinks:
            uplink = host, port_of(uplinks[0]) + port - port_of(first_url)
            settings, uplinks = server_files.as_hub(settings, *uplink), (*uplinks, join_address(*uplink))
        servers.server(number).mkdir(mode=0o700, exist_ok=True)
        servers.write_config(number, settings)
        public = replace(state.public, urls=(*state.public.urls, f"tls://{join_address(host, port)}"))
        _write(realm, replace(state, public=public, uplinks=uplinks), now_s)
    return number


def retire_in_folder(realm: RealmFolder, number: int, now_s: int) -> None:
    """Remove a server's address and machine file, and its route and key from the other machine files."""
    with realm.exclusive():
        state = realm.state
        urls = tuple("" if each == number else url for each, url in enumerate(state.public.urls, 1))
        uplinks = tuple(uplink for each, uplink in state.server_uplinks.items() if each != number)
        _write(realm, replace(state, public=replace(state.public, urls=urls), uplinks=uplinks), now_s)


def _write(realm: RealmFolder, state: RealmState, now_s: int) -> None:
    ServerFolders(realm.folder / "servers").set_routes(state.server_urls)
    realm.write(replace(state, servers=len(state.server_urls)), now_s)
