"""The folder of a hub and its sites in a realm without identities.

::

    sites.json              the realm's name, the hub's addresses, the passwords, and the sites
    hub/server.conf         the hub's configuration
    sites/NAME/server.conf  the configuration of each site
    hub/url, sites/NAME/url the URL of each server, with the password for its nodes

All sites share the uplink's password. Each server has its own password for nodes, so a site cannot log in to the hub
as a node.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import AsyncGenerator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from agentbus._support._disk_sync import with_sync
from agentbus._support._file_operations import replace_file
from agentbus._support._storage_defaults import HUB
from agentbus._support._subjects import check_name
from agentbus.errors import ConfigurationError
from agentbus.messaging._durable._site_setup import set_up_streams
from agentbus.messaging._durable._stream_growth import StreamGrowth
from agentbus.messaging._sites._config_syntax import Settings, config_text, parse_config
from agentbus.messaging._sites._site_placement import Placement, in_domain
from agentbus.messaging._sites._site_server_config import (
    PINGS,
    join_address,
    leaf_listener,
    ping_max_of,
    remote_settings,
    server_name,
    site_limits,
    split_address,
    with_ping_max,
)
from agentbus.runtime._command_connection import connecting
from agentbus.transports._interface import Transport
from agentbus.transports.nats._local_passwords import USER, store_password
from agentbus.transports.nats._transport import NatsTransport

from ..._output import note

STATE = "sites.json"
_USER = "site"
_HEAD = "# Written by agentbus site. Start it in this folder: nats-server -c server.conf\n"
_STORAGE = {"store_dir": "./jetstream", "max_memory_store": 256 << 20, "max_file_store": 16 << 30}
_ANY_HOST = {"0.0.0.0": "127.0.0.1", "::": "::1"}
_LOGIN_S = 5
_LOGIN_SETTINGS = ("authorization", "accounts", "operator")
"""A hub's configuration with one of these settings already decides who may connect."""


class PlainSiteFolder:
    """Reads and changes the folder.

    Attributes:
        realm: The realm's name.
        uplink: The address that sites dial.
        url: The URL at which this machine reaches the hub.
        servers: The folders of the hub's servers.
        sites: The options of each site. A site is ``pending`` until the hub has its source.

    Raises:
        ConfigurationError: The folder holds no hub.
    """

    def __init__(self, folder: Path, url: str | None = None) -> None:
        self.folder = folder
        self._given_url = url
        self.servers = [folder / HUB]
        try:
            stored = json.loads((folder / STATE).read_text("utf-8"))
            self.realm, self.uplink, self.url = str(stored["realm"]), str(stored["uplink"]), str(stored["url"])
            self._password = str(stored["password"])
            self._node_passwords: dict[str, str] = dict(stored.get("node_passwords", {}))
            self.sites: dict[str, dict[str, Any]] = {name: dict(site) for name, site in stored["sites"].items()}
        except OSError as error:
            raise ConfigurationError(
                f"can't read {folder / STATE}: {error.strerror}. Create a hub with agentbus site init."
            ) from None
        except ValueError, KeyError, TypeError, AttributeError:
            raise ConfigurationError(f"{folder / STATE} is damaged. Restore it from a backup.") from None

    @classmethod
    def create(cls, folder: Path, realm: str, uplink: str, *, listen: str, port: int) -> PlainSiteFolder:
        """Write the hub's configuration. Raises `ConfigurationError` or `SubjectError`."""
        if (folder / STATE).exists():
            raise ConfigurationError(f"{folder} holds a hub already, which is not overwritten. Choose another folder.")
        check_name(realm, "realm")
        password, node_password = secrets.token_hex(24), secrets.token_hex(24)
        leaves = {**leaf_listener(*split_address(uplink)), "authorization": {"user": _USER, "password": password}}
        _write(folder / HUB / "server.conf", _HEAD + config_text(_config(HUB, listen, port, node_password, leaves)))
        url = _local_url(listen, port)
        state: dict[str, Any] = {"realm": realm, "uplink": uplink, "url": url, "password": password, "sites": {}}
        _write(folder / STATE, json.dumps({**state, "node_passwords": {HUB: node_password}}, indent=1) + "\n")
        _share_password(folder / HUB, HUB, url, node_password)
        return cls(folder)

    def write_site(self, name: str, options: Mapping[str, Any]) -> None:
        """Write a site's configuration, and register the site. Raises `ConfigurationError`."""
        url = f"nats://{_USER}:{self._password}@{options['hub'] or self.uplink}"
        leaves = {"remotes": [{"url": url, **remote_settings(self.realm)}]}
        password = self._node_password(name)
        config = _config(name, options["listen"], options["port"], password, leaves)
        path = self.folder / "sites" / name / "server.conf"
        if path.exists():
            previous = parse_config(path.read_text("utf-8"), path)
            config = with_ping_max(config, ping_max_of(previous))
            if previous.get("authorization") != config["authorization"]:
                _announce_password(path.parent)
        _write(path, _HEAD + config_text(config))
        _share_password(path.parent, name, _local_url(options["listen"], options["port"]), password)
        self.sites[name] = dict(options)
        self._save()
        self._update_hub()

    def _node_password(self, place: str) -> str:
        """Return the password for the nodes of a server. A new password is saved before any server can require it."""
        if place not in self._node_passwords:
            self._node_passwords[place] = secrets.token_hex(24)
            self._save()
        return self._node_passwords[place]

    def _update_hub(self) -> None:
        """Add ``sync_interval`` and a password to the configuration of a hub that an earlier release has created."""
        if not (path := self.folder / HUB / "server.conf").exists():
            return
        settings = parse_config(path.read_text("utf-8"), path)
        changed = with_sync(settings)
        if not any(key in settings for key in _LOGIN_SETTINGS):
            # The login comes first, so that a login in a file that the operator includes overrides it.
            changed = {"authorization": _login(self._node_password(HUB)), **changed}
            _announce_password(path.parent)
        if HUB in self._node_passwords:
            _share_password(path.parent, HUB, self.url, self._node_passwords[HUB])
        if changed != settings:
            _write(path, config_text(changed))
            self.distribute_hub_config()

    def distribute_hub_config(self) -> None:
        """Explain how a changed configuration reaches the hub."""
        note("The hub's configuration has changed. If the hub is running, restart it.")

    async def remove_site(self, name: str) -> None:
        """Unregister a site. Its folder stays, because it may hold data."""
        del self.sites[name]
        self._node_passwords.pop(name, None)
        self._save()

    @asynccontextmanager
    async def connect(self, address: str, timeout_s: float) -> AsyncGenerator[Transport]:
        """Connect to a URL or to ``[LOGIN@]HOST:PORT``. The default is the hub. Raises `NotConnected`."""
        url = address or self._given_url or self.url
        password = "" if "@" in url else self._node_passwords.get(HUB, "")
        transport = NatsTransport(url, name="site", user=USER if password else "", password=password)
        try:
            async with connecting(transport, url, anonymous=True):
                await transport.connect(timeout_s=timeout_s)
            yield transport
        finally:
            await transport.close()

    async def set_up_site(self, transport: Transport, name: str) -> None:
        """Create or update a site's streams, through a transport at the site or at the hub."""
        place, limits = Placement(name), site_limits(self.sites[name]["alone_s"])
        await set_up_streams(transport, self.realm, place, limits)
        await StreamGrowth(in_domain(transport, name), self.realm, limits).check(place)

    def _save(self) -> None:
        state = {"realm": self.realm, "uplink": self.uplink, "url": self.url, "password": self._password}
        places = {"node_passwords": self._node_passwords, "sites": self.sites}
        _write(self.folder / STATE, json.dumps({**state, **places}, indent=1) + "\n")


def _config(domain: str, host: str, port: int, password: str, leaves: Mapping[str, Any]) -> Settings:
    storage = {**_STORAGE, "domain": domain}
    settings = {"server_name": server_name(domain), "host": host, "port": port, "jetstream": storage}
    return with_sync({**settings, "authorization": _login(password), "leafnodes": leaves, **PINGS})


def _login(password: str) -> Settings:
    return {"user": USER, "password": password, "timeout": _LOGIN_S}


def _local_url(listen: str, port: int) -> str:
    return f"nats://{join_address(_ANY_HOST.get(listen, listen), port)}"


def _share_password(home: Path, place: str, url: str, password: str) -> None:
    """Write a server's URL with its password into its folder, and store the password for this user's nodes."""
    address = url.removeprefix("nats://")
    _write(home / "url", f"nats://{USER}:{password}@{address}\n")
    try:
        store_password(server_name(place), split_address(address)[1], password)
    except (OSError, ConfigurationError) as error:
        note(
            f"The password can't be stored for your nodes ({error}). Set AGENTBUS_URL to the content of {home / 'url'}"
        )


def _announce_password(home: Path) -> None:
    note(
        f"The server in {home} now requires a password when it restarts. Nodes of other users or on other machines "
        f"need the URL in {home / 'url'} as their AGENTBUS_URL."
    )


def _write(path: Path, text: str) -> None:
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(path, text.encode())
    except OSError as error:
        raise ConfigurationError(f"can't write {path}: {error.strerror}") from None
