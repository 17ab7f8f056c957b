"""Machine files, each of which holds everything that one machine needs to run a server and an enroller.

A machine file is a JSON object with the contents of several files. It is derived from the realm's folder, and is
rewritten after each change. Unlike the folder, it holds no key that can issue identities for operators or approvers.

Each machine has its own TLS key. Its certificate names only its own host, and is valid for as long as the authority,
because a machine that is switched off could not renew it. The servers pin one another's keys, so a
new host name for a machine also locks out its old key.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path

from ...errors import ConfigurationError
from ...messaging._sites._config_syntax import Settings, config_text, parse_config
from ...messaging._sites._site_server_config import split_address
from .._credentials import read_secret, write_secret
from . import _server_config as server_files
from ._admission_config import DEMANDS
from ._certificates import AUTHORITY_DAYS, hosts_of, key_pin, server_certificate
from ._record_files import RECORDS
from ._server_folders import ServerFolders, host_of
from ._state_file import REALM, RealmState

FORM = 1
MACHINE_ROLES = ("agent", "enroller", "joiner", "observer")
"""The roles whose signing keys the machines of a new realm hold."""
PREVIOUS_KEY = "roles/enroller.previous.nk"
CERTIFICATE, KEY = "machine.pem", "machine.key"
TAG = "agentbus-file:"
"""The start of the server tag that identifies the version of a machine file."""
_PATH = re.compile(r"(?:[a-z]+/)*[a-z]+(?:\.[a-z]+)+")
_REMEDY = "Copy the file again from the realm's folder, where agentbus realm init has written it"


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineFile:
    """A parsed machine file.

    Attributes:
        number: The number of the machine's server, starting at 1.
        files: The text of each file, by its relative path.
    """

    number: int
    files: Mapping[str, str] = field(repr=False)

    @property
    def state(self) -> RealmState:
        """The realm's state at the time when the file was written."""
        return RealmState.of_json(json.loads(self.files[f"enroller/{REALM}"]))

    @property
    def settings(self) -> Settings:
        """The server's configuration. Raises `ConfigurationError`."""
        return parse_config(self.files["server.conf"])

    @property
    def digest(self) -> str:
        return sha256(json.dumps(asdict(self), sort_keys=True).encode()).hexdigest()

    def save(self, path: Path) -> None:
        write_secret(path, json.dumps({"form": FORM, **asdict(self), "sha256": self.digest}, indent=1) + "\n")

    @classmethod
    def load(cls, path: Path) -> MachineFile:
        """Read a machine file. Raises `ConfigurationError`, which never shows the file's content."""
        text = read_secret(path, "name a file such as DIR/HOST.server, which agentbus realm init has written")
        with suppress(ValueError, KeyError, TypeError, AttributeError):
            fields = json.loads(text)
            machine = cls(number=int(fields["number"]), files=dict(fields["files"]))
            if fields["form"] != FORM:
                raise ConfigurationError(f"{path} was written by a newer agentbus. Upgrade agentbus on this machine.")
            if machine.digest == fields["sha256"] and all(map(_PATH.fullmatch, machine.files)):
                return machine
        raise ConfigurationError(f"{path} is not a machine file, or is incomplete, or was edited. {_REMEDY}.")


def machine_names(urls: Sequence[str]) -> tuple[str, ...]:
    """Return the file name for each server. Servers that share a host are numbered."""
    hosts = [host_of(url).replace(":", "_") for url in urls]
    return tuple(
        f"{host}.server" if hosts.count(host) == 1 else f"{host}-{number}.server"
        for number, host in enumerate(hosts, 1)
        if host
    )


def write_machine_files(folder: Path, state: RealmState) -> None:
    """Write the file of each machine into the realm's folder. Raises `ConfigurationError`."""
    servers = ServerFolders(folder / "servers")
    urls = state.server_urls
    keys = [_certificate(folder, state, number) for number in urls]
    # The shared certificate is accepted too, for the servers that run from their server.conf without a machine file.
    pins = [key_pin(certificate) for certificate in (servers.certificate(), *(certificate for certificate, _ in keys))]
    names = [REALM, RECORDS, "join.key", *(f"roles/{role}.nk" for role in state.machine_roles)]
    names += [name for name in (DEMANDS, PREVIOUS_KEY) if (folder / "enroller" / name).exists()]
    common = {f"enroller/{name}": read_secret(folder / "enroller" / name, "restore it") for name in names}
    common[server_files.ACCOUNTS] = read_secret(servers.path / server_files.ACCOUNTS, "run agentbus realm push")
    for (number, url), name, (certificate, key) in zip(urls.items(), state.machines, keys, strict=True):
        config = server_files.for_machine(servers.config(number), url.removeprefix("tls://"), pins)
        files = {**common, "ca.pem": state.public.ca, CERTIFICATE: certificate, KEY: key}
        written = read_secret(servers.server(number) / "server.conf", "restore it from a backup")
        files["server.conf"] = config_text(server_files.with_tag(config, _version_tag(files, written, pins[1:])))
        MachineFile(number=number, files=files).save(folder / name)


def retired_pins(folder: Path, state: RealmState) -> frozenset[str]:
    """Return the `key_pin` of each retired server whose certificate is still in the realm's folder."""
    pins: set[str] = set()
    for number, url in enumerate(state.public.urls, 1):
        if not url:
            with suppress(ConfigurationError):
                pins.add(key_pin(read_secret(folder / "servers" / str(number) / CERTIFICATE, "")))
    return frozenset(pins)


def _version_tag(files: Mapping[str, str], settings: str, pins: Sequence[str]) -> str:
    """Return a server tag that changes whenever the file must be copied again. `doctor` compares it."""
    # The other files reach a machine over the bus. Join tokens work without the current join key.
    copied = {name: text for name, text in files.items() if name.endswith((".nk", KEY, CERTIFICATE, DEMANDS))}
    return TAG + sha256(json.dumps([settings, pins, copied], sort_keys=True).encode()).hexdigest()[:16]


def _certificate(folder: Path, state: RealmState, number: int) -> tuple[str, str]:
    """Return a machine's certificate and key. They are replaced only if the machine has a new host name."""
    hosts = [host_of(state.public.urls[number - 1])]
    hosts += [split_address(uplink)[0] for each, uplink in state.server_uplinks.items() if each == number]
    hosts += ["localhost"] if "127.0.0.1" in hosts else []
    hosts = list(dict.fromkeys(hosts))
    paths = [folder / "servers" / str(number) / name for name in (CERTIFICATE, KEY)]
    key = ""
    with suppress(ConfigurationError):
        certificate, old_key = (read_secret(path, "") for path in paths)
        if hosts_of(certificate) == hosts:
            return certificate, old_key
        if hosts_of(certificate)[0] == hosts[0]:  # The other servers keep accepting a machine that gains an uplink.
            key = old_key
    ca_key = read_secret(folder / "offline" / "ca.key", "bring offline/ back for this command")
    issued = server_certificate(state.public.ca, ca_key, hosts, datetime.now(UTC), days=AUTHORITY_DAYS, key=key)
    for path, text in zip(paths, issued, strict=True):
        write_secret(path, text)
    return issued
