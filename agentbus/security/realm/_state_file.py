"""Read and serialize a realm's state, which is stored in ``realm.json``."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from os.path import isfile
from pathlib import Path
from typing import Any, Self

from ...errors import ConfigurationError
from .._credentials import RealmFile, read_secret
from ._permissions import Layout

REALM = "realm.json"


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteRecord:
    """A site of a realm.

    Attributes:
        key: The public key with which the site's server connects to the hub.
        hosts: The names and addresses in the certificate of the site's server.
        listen, port: Where the site's server accepts nodes.
        hub: The address that the site dials, or empty for the hub's own addresses.
        buckets: The buckets that the site has besides ``checkpoints``.
    """

    key: str
    hosts: tuple[str, ...] = ()
    listen: str = "127.0.0.1"
    port: int = 4222
    hub: str = ""
    buckets: tuple[str, ...] = ()

    @classmethod
    def of_json(cls, data: Mapping[str, Any]) -> Self:
        """Convert JSON data. Raises `KeyError` or `TypeError`."""
        return replace(cls(**data), hosts=tuple(data["hosts"]), buckets=tuple(data["buckets"]))


@dataclass(frozen=True, slots=True, kw_only=True)
class RealmState:
    """A realm's state, as stored in ``realm.json``.

    Attributes:
        public: The realm's public data.
        layout: Its buckets, jobs, ledgers and entities.
        revoked: Users, each with the time up to which their enrolments are void.
        servers: The number of servers.
        disk_bytes: The disk space for streams on each server.
        made_s: When it was created, seconds since 1970. The operator's JWT always has this time, because running
            servers accept no other.
        uplinks: The addresses at which sites reach the servers. It is empty unless the realm is a hub.
        sites: The sites, by name.
        former_sites: The revoked keys of removed sites.
        machines: The name of each server's machine file.
        machine_roles: The roles whose signing keys the machine files hold.
        revoked_at: Revoked users, each with the time from which its durable events are refused.
    """

    public: RealmFile
    layout: Layout
    revoked: Mapping[str, int] = field(default_factory=dict[str, int])
    servers: int = 1
    disk_bytes: int = 8 << 30
    made_s: int = 0
    uplinks: tuple[str, ...] = ()
    sites: Mapping[str, SiteRecord] = field(default_factory=dict[str, SiteRecord])
    former_sites: tuple[str, ...] = ()
    machines: tuple[str, ...] = ()
    machine_roles: tuple[str, ...] = ()
    revoked_at: Mapping[str, int] = field(default_factory=dict[str, int])

    @property
    def server_urls(self) -> dict[int, str]:
        """The URL of each server, by its number. Numbers start at 1, and retired servers leave gaps."""
        return {number: url for number, url in enumerate(self.public.urls, 1) if url}

    @property
    def server_uplinks(self) -> dict[int, str]:
        """The entries of `uplinks`, by the server's number."""
        return dict(zip(self.server_urls, self.uplinks, strict=False))

    @property
    def machine_files(self) -> dict[int, str]:
        """The entries of `machines`, by the server's number."""
        return dict(zip(self.server_urls, self.machines, strict=False))

    def server_name(self, number: int) -> str:
        """Return the name under which a server appears in the cluster."""
        return f"{self.public.realm}-{number}"

    def as_json(self) -> dict[str, Any]:
        """Convert to a value that can be written as JSON."""
        layout = self.layout
        return {
            "realm": self.public.as_json(),
            "buckets": {name: list(keys) for name, keys in layout.buckets.items()},
            "jobs": list(layout.jobs),
            "escrows": list(layout.escrows),
            "rooms": dict(layout.rooms),
            "entities": list(layout.entities),
            "entity_sites": dict(layout.entity_sites),
            "former_entities": list(layout.former_entities),
            "former_jobs": list(layout.former_jobs),
            "former_escrows": list(layout.former_escrows),
            "revoked": dict(self.revoked),
            "revoked_at": dict(self.revoked_at),
            "servers": self.servers,
            "disk_bytes": self.disk_bytes,
            "made_s": self.made_s,
            "uplinks": list(self.uplinks),
            "sites": {name: asdict(site) for name, site in self.sites.items()},
            "former_sites": list(self.former_sites),
            "machines": list(self.machines),
            "machine_roles": list(self.machine_roles),
        }

    @classmethod
    def of_json(cls, told: Mapping[str, Any]) -> Self:
        """Convert the result of `as_json` back. Raises `ConfigurationError`.

        Stored machine files and records may lack keys, or list the sizes of entities under ``entity_rooms``.
        """
        try:
            public = RealmFile.of_json(told["realm"])
            rooms = {**told.get("rooms", {}), **told.get("entity_rooms", {})}
            return cls(
                public=public,
                layout=Layout(
                    realm=public.realm,
                    buckets={str(name): tuple(map(str, keys)) for name, keys in told["buckets"].items()},
                    jobs=tuple(map(str, told["jobs"])),
                    escrows=tuple(map(str, told["escrows"])),
                    rooms={str(name): int(room) for name, room in rooms.items()},
                    entities=tuple(map(str, told.get("entities", ()))),
                    entity_sites={str(name): str(site) for name, site in told.get("entity_sites", {}).items()},
                    former_entities=tuple(map(str, told.get("former_entities", ()))),
                    former_jobs=tuple(map(str, told.get("former_jobs", ()))),
                    former_escrows=tuple(map(str, told.get("former_escrows", ()))),
                ),
                revoked={str(user): int(at) for user, at in told["revoked"].items()},
                revoked_at={str(user): int(at) for user, at in told.get("revoked_at", {}).items()},
                servers=int(told["servers"]),
                disk_bytes=int(told["disk_bytes"]),
                made_s=int(told.get("made_s", 0)),
                uplinks=tuple(map(str, told.get("uplinks", ()))),
                sites={str(name): SiteRecord.of_json(site) for name, site in told.get("sites", {}).items()},
                former_sites=tuple(map(str, told.get("former_sites", ()))),
                machines=tuple(map(str, told.get("machines", ()))),
                machine_roles=tuple(map(str, told.get("machine_roles", ()))),
            )
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            raise ConfigurationError(f"not a realm: {type(error).__name__}: {error}") from None


def read_state(folder: Path) -> RealmState:
    """Reads ``realm.json`` in a folder. Raises `ConfigurationError`."""
    nested = folder / "realm"  # `agentbus server --secure` keeps its realm in this subfolder.
    remedy = f"use the folder {nested}" if isfile(nested / REALM) else "create a realm with agentbus realm init"
    text = read_secret(folder / REALM, remedy)
    try:
        return RealmState.of_json(json.loads(text))
    except (ValueError, TypeError) as error:
        raise ConfigurationError(f"{folder / REALM}: {error}") from None
