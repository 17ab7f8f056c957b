"""``agentbus site init``, ``add`` and ``rm``."""

from __future__ import annotations

import asyncio
import shutil
from argparse import Namespace
from collections.abc import Iterable
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any

from agentbus._inspection._uplinks import reaches, uplink_status
from agentbus._support._file_operations import replace_file
from agentbus._support._storage_defaults import HUB
from agentbus._support._subjects import DEFAULT_REALM
from agentbus._text._strings import plural
from agentbus._text._terminal_escaping import shell_command
from agentbus.errors import ConfigurationError, NotConnected, Refused
from agentbus.messaging._durable._site_setup import set_up_streams
from agentbus.messaging._durable._stream_growth import StreamGrowth
from agentbus.messaging._sites._config_syntax import Settings, config_text, parse_config
from agentbus.messaging._sites._site_placement import Placement, site_of
from agentbus.messaging._sites._site_server_config import (
    ALONE_S,
    PING_MAX,
    check_site_name,
    is_loopback,
    ping_max_of,
    site_limits,
    split_address,
    with_ping_max,
)
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.transports._domains import DomainTransport
from agentbus.transports._interface import Transport
from agentbus.transports._stream_specs import StreamLimits

from ..._broker_connection import CONNECT_S
from ..._common_options import tell
from ..._error_output import UsageError
from ..._operator_connection import find_realm
from ..._output import note
from ._plain_folder import STATE, PlainSiteFolder
from ._store_seeding import START_S, offline_server

if TYPE_CHECKING:
    from ._realm_folder import RealmSiteFolder

    SiteFolder = PlainSiteFolder | RealmSiteFolder

PORT = 4222
_LOOPBACK = "127.0.0.1"
_LARGEST_PING_MAX = 1800
"""With this value, a server keeps a dead connection for an hour."""
_DRAIN_CHECKS = 4
"""How often ``rm`` checks, a second apart, whether a linked site has delivered its events."""


def init(arguments: Namespace) -> int:
    folder: Path = arguments.folder
    if secure := _secure_folder(folder):
        from ._realm_folder import RealmSiteFolder

        if any(value is not None for value in (arguments.realm, arguments.listen, arguments.port)):
            raise UsageError(
                f"the realm in {folder} has its own name and address. Leave out --realm, --listen and --port"
            )
        hub: SiteFolder = RealmSiteFolder.create(secure, arguments.hub)
    else:
        port = _checked_port(PORT if arguments.port is None else arguments.port)
        if port == split_address(arguments.hub)[1]:
            raise UsageError(f"nodes and sites cannot share port {port}. Use another port in --hub, such as 7422")
        realm = arguments.realm or DEFAULT_REALM
        hub = PlainSiteFolder.create(folder, realm, arguments.hub, listen=arguments.listen or _LOOPBACK, port=port)
    configurations = [str(server / "server.conf") for server in hub.servers]
    tell(arguments, {"realm": hub.realm, "url": hub.url, "uplink": hub.uplink, "configuration": configurations})
    return 0


async def add(arguments: Namespace) -> None:
    configure_logs("error")
    hub, name = _open(arguments.folder, arguments.url), arguments.name
    known = hub.sites.get(name, {})
    if arguments.update and not known:
        raise _unknown(hub, name)
    if not arguments.update and not known.get("pending"):
        check_site_name(name, hub.sites)
    options, home = _options(arguments, hub, known), hub.folder / "sites" / name
    hub.write_site(name, {**options, "pending": True})
    if arguments.ping_max is not None:
        _set_ping_max(hub, name, arguments.ping_max)
    is_new = not (home / "jetstream").exists()
    if is_new:  # Otherwise the site's server may be running in this folder.
        await _seed(hub, name, home)
    try:
        async with hub.connect("", CONNECT_S) as transport:
            await _set_sources(transport, hub, hub.sites)
            if not is_new:
                await _update_site(transport, hub, name)
    except NotConnected as error:
        if isinstance(hub, PlainSiteFolder):
            again = shell_command("agentbus", "site", "add", hub.folder, name)
            raise NotConnected(
                f"{home} is written, but the hub does not copy the site's events yet, because it is not reachable "
                f"({error}). The events wait at the site. Start the hub, and run: {again}"
            ) from None
        reason = str(error).rstrip(".")
        note(f"The hub has not added the site yet: {reason}. An enroller will add it once the hub is running.")
    if isinstance(hub, PlainSiteFolder):
        hub.write_site(name, options)
    else:
        await hub.share()
    fields = {"site": name, "port": options["port"], "alone_s": options["alone_s"]}
    tell(arguments, {**fields, "configuration": str(home / "server.conf")})


async def remove(arguments: Namespace) -> None:
    configure_logs("error")
    hub, name = _open(arguments.folder, arguments.url), arguments.name
    if name not in hub.sites:
        raise _unknown(hub, name)
    async with hub.connect("", CONNECT_S) as transport:
        _check_hub(transport)
        if not arguments.force:
            await _check_drained(transport, hub.realm, name)
        await _set_sources(transport, hub, hub.sites.keys() - {name})
    await hub.remove_site(name)
    home = hub.folder / "sites" / name
    note(f"Stop the site's server. The folder {home} is kept, because it may hold the site's data.")
    tell(arguments, {"removed": name})


def _secure_folder(folder: Path) -> Path | None:
    """Return the folder of a realm with identities. An existing plain hub takes precedence over a nested realm."""
    found = find_realm(folder)
    return None if found != folder and (folder / STATE).exists() else found


def _open(folder: Path, url: str | None) -> SiteFolder:
    if (secure := _secure_folder(folder)) is None:
        return PlainSiteFolder(folder, url)
    from ._realm_folder import RealmSiteFolder

    return RealmSiteFolder(secure, url)


def _unknown(hub: SiteFolder, name: str) -> ConfigurationError:
    return ConfigurationError(f"there is no site {name!r}. The hub has these sites: {', '.join(hub.sites) or 'none'}.")


def _checked_port(port: int) -> int:
    if not port:
        raise UsageError("a configuration needs a fixed port. Give --port a number above 0")
    return port


def _options(arguments: Namespace, hub: SiteFolder, known: dict[str, Any]) -> dict[str, Any]:
    """Combine the given options with those that the site has, and with the defaults."""
    if isinstance(hub, PlainSiteFolder) and (arguments.host or arguments.bucket):
        raise UsageError("--host and --bucket are for a realm with identities. Leave them out")
    if arguments.ping_max is not None and not PING_MAX <= arguments.ping_max <= _LARGEST_PING_MAX:
        raise UsageError(f"--ping-max is out of range. Use a number from {PING_MAX} to {_LARGEST_PING_MAX}")
    if arguments.hub:
        split_address(arguments.hub)
    listen = arguments.listen or known.get("listen", _LOOPBACK)
    hosts = [*(arguments.host or known.get("hosts", ())), *([] if listen in ("0.0.0.0", "::") else [listen])]
    return {
        "alone_s": arguments.alone or known.get("alone_s", ALONE_S),
        "listen": listen,
        "port": known.get("port") or _default_port(hub) if arguments.port is None else _checked_port(arguments.port),
        "hub": arguments.hub or known.get("hub", ""),
        "hosts": list(dict.fromkeys(hosts)),
        "buckets": list(arguments.bucket or known.get("buckets", ())),
    }


def _set_ping_max(hub: SiteFolder, name: str, ping_max: int) -> None:
    """Set a site's value, and give the hub the largest value of its sites, because either end can close an uplink."""
    configs = {site: hub.folder / "sites" / site / "server.conf" for site in hub.sites}
    try:
        _write_ping_max(configs[name], ping_max)
        largest = max(ping_max_of(_read_config(path)) for path in configs.values() if path.exists())
        changed = [_write_ping_max(server / "server.conf", largest) for server in hub.servers]
    except OSError as error:
        raise ConfigurationError(
            f"can't set ping_max in {error.filename}: {error.strerror}. Restore the file, and repeat the command."
        ) from None
    if any(changed):
        hub.distribute_hub_config()


def _read_config(path: Path) -> Settings:
    return parse_config(path.read_text("utf-8"), path)


def _write_ping_max(path: Path, ping_max: int) -> bool:
    """Return whether the file has changed."""
    settings = _read_config(path)
    if ping_max_of(settings) == ping_max:
        return False
    replace_file(path, config_text(with_ping_max(settings, ping_max)).encode())
    return True


def _default_port(hub: SiteFolder) -> int:
    host, uplink_port = split_address(hub.uplink)
    if not is_loopback(host):
        return PORT
    used = {uplink_port, *(site["port"] for site in hub.sites.values())}
    return next(port for port in count(int(hub.url.rpartition(":")[2]) + len(hub.servers)) if port not in used)


def _check_hub(transport: Transport) -> None:
    if site_of(transport) != HUB:
        raise NotConnected(
            f"the server at {transport.url} does not run as the hub. Give it the configuration or the machine file "
            "that agentbus site init has written"
        )


async def _set_sources(transport: Transport, hub: SiteFolder, sites: Iterable[str]) -> None:
    """Make the hub copy exactly these sites, and retain its own events for as long as any site may be alone."""
    _check_hub(transport)
    names = tuple(sorted(sites))
    age_s = site_limits(max((hub.sites[name]["alone_s"] for name in names), default=0)).max_age_s
    limits = StreamLimits(max_age_s=age_s)
    await set_up_streams(transport, hub.realm, Placement(HUB, sites=names), limits)
    await StreamGrowth(transport, hub.realm, limits).check(Placement(HUB))


async def _seed(hub: SiteFolder, name: str, home: Path) -> None:
    """Create a new site's streams in its folder. After a failure, the next attempt must find no store there."""
    try:
        async with offline_server(home) as address, hub.connect(address, START_S) as transport:
            await hub.set_up_site(transport, name)
    except BaseException:
        shutil.rmtree(home / "jetstream", ignore_errors=True)
        raise


async def _update_site(transport: Transport, hub: SiteFolder, name: str) -> None:
    """Apply a site's options to its existing streams, over the uplink. With identities, the enroller does this."""
    if not isinstance(hub, PlainSiteFolder):
        return
    if await reaches(transport, hub.realm, name):
        await hub.set_up_site(transport, name)
    else:
        again = shell_command("agentbus", "site", "add", hub.folder, name, "--update")
        note(
            f"Site {name!r} is not reachable, so its streams keep their retention time. If you have changed --alone, "
            f"run this when the uplink is up: {again}"
        )


async def _check_drained(transport: Transport, realm: str, site: str) -> None:
    """Raise `Refused` unless the hub has all events of a site, with their content."""
    assert isinstance(transport, DomainTransport)
    problem = ""
    for _ in range(_DRAIN_CHECKS):
        status = await uplink_status(transport, realm, Placement(HUB), site)
        content = await transport.stream_layout(f"agentbus_{realm}_content")
        copy = content.sources.get(site) if content is not None else None
        if status.link == "down":
            problem = "is not reachable, so events may be waiting there"
            break
        if status.at_site == 0 and (copy is None or not copy.lag):
            return
        waiting = plural(status.at_site, "event") if status.at_site else "some events"
        problem = f"has {waiting} that the hub has not copied yet"
        await asyncio.sleep(1.0)
    raise Refused(
        f"site {site!r} {problem}. Wait until agentbus site ls shows no waiting events, or pass --force to remove the "
        "site without them."
    )
