"""Create the folder of a new realm, with its keys, certificates, server configurations and first identities."""

from __future__ import annotations

import json
import secrets
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from ..._support._file_operations import create_private_folder
from ...errors import ConfigurationError
from ...messaging._sites._config_syntax import config_text
from ...messaging._sites._site_server_config import join_address
from .._credentials import RealmFile, write_secret
from .._nkeys import KeyPair, Kind
from . import _server_config as server_files
from ._admission_config import AdmissionConfig, write_demands
from ._certificates import authority, server_certificate
from ._folder_format import write_format
from ._identity_issuer import Wanted
from ._machine_files import MACHINE_ROLES, machine_names
from ._operator_folder import ENROLLER, JOIN_KEY, OWN_VALID_S, RealmFolder, signing_key
from ._permissions import ROLES, Layout
from ._server_config import NEW_REALM_DISK_BYTES, ServerLimits
from ._server_folders import hosts_of_servers, listen_addresses
from ._state_file import REALM, RealmState

_README = """The keys of this realm's operator, of its accounts and of its certificate authority.

Anyone with these keys has full control of the realm. You need them for agentbus doctor DIR, agentbus restore, and most
commands that change the realm or its sites. Move this folder to an offline medium, and move it back for these commands.
Neither servers nor enrollers nor nodes need it.
"""


def create(
    folder: Path | str,
    layout: Layout,
    *,
    now_s: int,
    hosts: Sequence[str] = ("127.0.0.1",),
    port: int = 4222,
    ports: Sequence[int] = (),
    servers: int = 1,
    listen: str = "127.0.0.1",
    limits: ServerLimits | None = None,
    log: str = "",
    admission: AdmissionConfig | None = None,
) -> RealmFolder:
    """Create a realm's keys, certificates, server configurations and machine files, and return its `RealmFolder`.

    Args:
        folder: The path of the folder. The folder must not hold a realm yet.
        now_s: Seconds since 1970.
        hosts: The host names or addresses for the TLS certificate, one for each server or one for all.
        port: The first server's port. Further servers on the same host use the following ports.
        ports: A port for each server, instead of `port`.
        servers: The number of servers. Two or more form a cluster, which flushes each write before acknowledging it.
        listen: The address that servers listen on. An empty string means 0.0.0.0 if the servers have different hosts.
        limits: The limits of each server.
        log: The log file, relative to each server's folder, or empty for standard error.
        admission: The conditions for joining. By default, a node must know the generated *join key*.

    Raises:
        ConfigurationError: There is a realm already, or a value is not valid.
    """
    folder = Path(folder)
    if (folder / REALM).exists():
        raise ConfigurationError(f"{folder} holds a realm already, which is not overwritten. Choose another folder.")
    if (folder / "offline" / "operator.nk").exists():
        raise ConfigurationError(
            f"{folder} holds keys, but no {REALM}. If the creation of a realm was interrupted, move the folder away "
            f"and try again. Otherwise, restore {REALM} from a backup."
        )
    if not 1 <= servers <= server_files.MAX_SERVERS:
        raise ConfigurationError("a realm has 1 to 9 servers")
    each = hosts_of_servers(hosts, servers)
    if servers > 1 and not ports and port + servers + 2000 > 1 << 16:
        raise ConfigurationError(
            f"port {port} is too high, because the servers also use port {port + 2000}. Use a lower port."
        )
    for name in ("", "offline", "servers", "servers/tls", "enroller", "enroller/roles"):
        create_private_folder(folder / name)
        (folder / name).chmod(0o700)
    ca = _keys(folder, layout.realm, hosts, now_s)
    operator, account, system = (
        KeyPair.load(folder / "offline" / f"{name}.nk", kind)
        for name, kind in (("operator", Kind.OPERATOR), ("account", Kind.ACCOUNT), ("system", Kind.ACCOUNT))
    )
    numbers = [*ports] or [
        port + sum(other.lower() == host.lower() for other in each[:number]) for number, host in enumerate(each)
    ]
    routes = [number + 2000 for number in numbers] if not ports else [*ports[servers:]] or [p + 2000 for p in ports]
    public = RealmFile(
        realm=layout.realm,
        operator=operator.public,
        account=account.public,
        system_account=system.public,
        roles={role: (signing_key(folder / "enroller", role).public,) for role in ROLES},
        urls=tuple(f"tls://{join_address(host, at)}" for host, at in zip(each, numbers, strict=False)),
        ca=ca,
    )
    limits = limits or ServerLimits(disk_bytes=NEW_REALM_DISK_BYTES)
    for number in range(servers):
        where = folder / "servers" / str(number + 1)
        where.mkdir(mode=0o700, exist_ok=True)
        settings = server_files.server(
            name=f"{layout.realm}-{number + 1}",
            host=listen_addresses(each, listen)[number],
            port=numbers[number],
            limits=limits,
            cluster=layout.realm if servers > 1 else "",
            cluster_port=routes[number],
            routes=[join_address(host, at) for host, at in zip(each, routes, strict=False)],
            log=log,
        )
        write_secret(where / "server.conf", config_text(settings))
    state = RealmState(public=public, layout=layout, servers=servers, disk_bytes=limits.disk_bytes, made_s=now_s)
    state = replace(state, machines=machine_names(public.urls), machine_roles=MACHINE_ROLES)
    write_secret(folder / REALM, json.dumps(state.as_json(), indent=1) + "\n")
    write_demands(folder / "enroller", admission or AdmissionConfig())
    write_format(folder)
    made = RealmFolder(folder)
    made.write(state, now_s)
    _identities(made, now_s)
    return made


def _keys(folder: Path, realm: str, hosts: Sequence[str], now_s: int) -> str:
    """Create all keys and certificates, and return the authority's certificate."""
    offline = folder / "offline"
    write_secret(offline / "README", _README)
    KeyPair.create(Kind.OPERATOR).save(offline / "operator.nk")
    for name in ("account", "streams", "system"):
        KeyPair.create(Kind.ACCOUNT).save(offline / f"{name}.nk")
    for role in ROLES:
        KeyPair.create(Kind.ACCOUNT).save(folder / "enroller" / "roles" / f"{role}.nk")
    write_secret(folder / "enroller" / JOIN_KEY, secrets.token_urlsafe(32) + "\n")
    now = datetime.fromtimestamp(now_s, UTC)
    ca, ca_key = authority(realm, now)
    names = list(dict.fromkeys([*hosts, "localhost", "127.0.0.1"]))
    certificate, key = server_certificate(ca, ca_key, names, now)
    write_secret(offline / "ca.key", ca_key)
    for name, text in (("ca.pem", ca), ("server.pem", certificate), ("server.key", key)):
        write_secret(folder / "servers" / "tls" / name, text)
    return ca


def _identities(realm: RealmFolder, now_s: int) -> None:
    """Create the identities of the enroller and of the joiner."""
    for role, path, names in (("joiner", realm.joiner, ()), ("enroller", realm.enroller / ENROLLER, ("enroller",))):
        pair = KeyPair.create()
        wanted = Wanted(key=pair.key, node=role, role=role, names=names)
        realm.enroll(pair, wanted, now_s, OWN_VALID_S[role]).save(path)
