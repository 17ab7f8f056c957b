"""Make a realm's servers a hub, and write the folders of its sites.

::

    sites/NAME/server.conf    the site's configuration, which refers only to files in this folder
    sites/NAME/accounts.conf  the operator and the accounts
    sites/NAME/tls/           the site's own certificate and key, and the realm's authority
    sites/NAME/*.creds        a user for each of the three leaf connections

A site's folder holds no signing key, and its certificate does not admit it to the hub's cluster.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from ...errors import ConfigurationError
from ...messaging._sites._config_syntax import config_text, parse_config
from ...messaging._sites._site_server_config import (
    PING_MAX,
    join_address,
    ping_max_of,
    remote_settings,
    split_address,
    with_ping_max,
)
from .._credentials import write_secret
from .._nkeys import KeyPair, Kind
from . import _server_config as server_files
from ._certificates import check_host, server_certificate
from ._jwt import encode, leaf_user_claims
from ._operator_folder import RealmFolder
from ._server_folders import ServerFolders, uplink_addresses
from ._site_permissions import link_permissions
from ._state_file import SiteRecord

LONGEST_ALONE_S = 365 * 86400
_OFFLINE_KEYS = {"users": "account", "streams": "streams", "system": "system"}
"""The key in ``offline/`` that signs the user of each leaf connection."""
_INCOMPLETE = "the hub's server.conf lacks settings that agentbus realm init has written there. Restore them."


def make_hub(realm: RealmFolder, uplink: str, now_s: int) -> None:
    """Let the realm's servers accept sites at ``HOST:PORT`` after their next start. Raises `ConfigurationError`.

    In a cluster, each further server uses its own host, or the next port if it shares the first server's host.
    """
    host, _ = split_address(uplink)
    check_host(host)
    servers, ca_key = ServerFolders(realm.folder / "servers"), realm.ca_key()
    with realm.exclusive():
        if realm.state.uplinks:
            raise ConfigurationError(f"{realm.folder} is a hub already. Add sites with agentbus site add.")
        addresses = dict(zip(realm.state.server_urls, uplink_addresses(uplink, realm.public.urls), strict=True))
        try:
            configs = {number: server_files.as_hub(servers.config(number), *at) for number, at in addresses.items()}
        except KeyError:
            raise ConfigurationError(_INCOMPLETE) from None
        servers.renew_certificate(realm.public.ca, ca_key, [host], now_s)
        for number, settings in configs.items():
            servers.write_config(number, settings)
        realm.write(replace(realm.state, uplinks=tuple(join_address(*at) for at in addresses.values())), now_s)


def write_site(
    realm: RealmFolder,
    name: str,
    now_s: int,
    *,
    alone_s: int,
    hosts: Sequence[str],
    listen: str,
    port: int,
    hub: str,
    buckets: Sequence[str],
) -> None:
    """Write a site's folder with a new certificate, and register the site. An existing site keeps its key.

    See `SiteRecord` and `RealmFile.sites` for the arguments. Raises `ConfigurationError`.
    """
    if alone_s > LONGEST_ALONE_S:
        raise ConfigurationError("a site can work alone for at most 365 days. Use a shorter --alone.")
    with realm.exclusive():
        state, folder = realm.state, realm.folder / "sites" / name
        if missing := {*buckets} - {*state.layout.buckets}:
            raise ConfigurationError(
                f"realm {state.public.realm!r} has no bucket {min(missing)!r}. Add it with agentbus realm change "
                "--bucket first."
            )
        key_file = realm.folder / "offline" / f"site-{name}.nk"
        pair = KeyPair.load(key_file) if name in state.sites else KeyPair.create()
        site = SiteRecord(key=pair.public, hosts=(*hosts,), listen=listen, port=port, hub=hub, buckets=(*buckets,))
        files = {**_certificate_files(realm, site, now_s), **_server_files(realm, name, site, pair, now_s)}
        _write_files(folder, files)
        write_secret(key_file, pair.reveal_seed() + "\n")
        public = replace(state.public, sites={**state.public.sites, name: alone_s})
        # The site's server would replace its accounts with the hub's if they were of the same second.
        later_s = max(now_s, public.issued_s) + 1
        realm.write(replace(state, public=public, sites={**state.sites, name: site}), later_s)


def remove_site(realm: RealmFolder, name: str, now_s: int) -> str:
    """Unregister a site and revoke its key. Returns the new JWT of the users' account. The site's folder stays."""
    with realm.exclusive():
        state = realm.state
        public = replace(state.public, sites={site: s for site, s in state.public.sites.items() if site != name})
        sites = {site: record for site, record in state.sites.items() if site != name}
        former = (*state.former_sites, state.sites[name].key)
        return realm.write(replace(state, public=public, sites=sites, former_sites=former), now_s)


def renew_site_certificates(realm: RealmFolder, now_s: int) -> None:
    """Write a new certificate into the folder of each site. Raises `ConfigurationError`."""
    for name, site in realm.state.sites.items():
        _write_files(realm.folder / "sites" / name, _certificate_files(realm, site, now_s))


def rewrite_site_configs(realm: RealmFolder, now_s: int) -> None:
    """Write the hub's current addresses into the folder of each site. Raises `ConfigurationError`."""
    for name, site in realm.state.sites.items():
        pair = KeyPair.load(realm.folder / "offline" / f"site-{name}.nk")
        _write_files(realm.folder / "sites" / name, _server_files(realm, name, site, pair, now_s))


def _certificate_files(realm: RealmFolder, site: SiteRecord, now_s: int) -> dict[str, str]:
    hosts = list(dict.fromkeys([*site.hosts, "localhost", "127.0.0.1"]))
    now = datetime.fromtimestamp(now_s, UTC)
    certificate, key = server_certificate(realm.public.ca, realm.ca_key(), hosts, now, routes=False)
    return {"tls/ca.pem": realm.public.ca, "tls/server.pem": certificate, "tls/server.key": key}


def _server_files(realm: RealmFolder, name: str, site: SiteRecord, pair: KeyPair, now_s: int) -> dict[str, str]:
    files: dict[str, str] = {}
    remotes: list[dict[str, Any]] = []
    for link, allowed in link_permissions(realm.public.realm, name).items():
        account = realm.offline(_OFFLINE_KEYS[link], Kind.ACCOUNT)
        jwt = encode(leaf_user_claims(pair.public, f"site-{name}", allowed), account, now_s)
        files[f"{link}.creds"] = _armored("NATS USER JWT", jwt) + _armored("USER NKEY SEED", pair.reveal_seed())
        remotes.append(
            {
                "urls": [f"tls://{address}" for address in ([site.hub] if site.hub else realm.state.uplinks)],
                "tls": {"ca_file": "tls/ca.pem", "min_version": "1.3", "timeout": 5},
                "account": account.public,
                "credentials": f"{link}.creds",
                **remote_settings(realm.public.realm),
            }
        )
    hub = ServerFolders(realm.folder / "servers").config(min(realm.state.server_urls))
    try:
        template = with_ping_max(hub, PING_MAX)  # The hub may allow for another site's slow uplink.
        settings = server_files.as_site(template, name, site.listen, site.port, remotes)
    except ValueError, KeyError:
        raise ConfigurationError(_INCOMPLETE) from None
    if (previous := realm.folder / "sites" / name / "server.conf").exists():
        settings = with_ping_max(settings, ping_max_of(parse_config(previous.read_text("utf-8"), previous)))
    return {**files, "server.conf": config_text(settings)}


def _armored(kind: str, text: str) -> str:
    """Format one part of a NATS credentials file."""
    return f"-----BEGIN {kind}-----\n{text}\n------END {kind}------\n\n"


def _write_files(folder: Path, files: dict[str, str]) -> None:
    try:
        for path in (folder.parent, folder, folder / "tls"):
            path.mkdir(mode=0o700, exist_ok=True)
    except OSError as error:
        raise ConfigurationError(f"can't create {folder}: {error.strerror}") from None
    for name, text in files.items():
        write_secret(folder / name, text)
