"""The nats-server settings of a hub and of its sites, which are leaf nodes. This module does no I/O.

The hub and each site have their own JetStream domain. Messages for streams must not cross the uplink directly, because
the sources of the streams copy them. Acknowledgements must not cross it either, because they would count for the
consumer of the same name on the other side.

Reference: NATS documentation, "JetStream on leaf nodes".
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

from ..._support._storage_defaults import HUB
from ..._support._subjects import check_name
from ...errors import ConfigurationError
from ...transports._stream_specs import StreamLimits
from ._config_syntax import Settings, overridden
from ._site_placement import uplink_denies

ALONE_S = 86400
"""The default time in seconds for which a site's identities stay valid without the uplink."""
PING_INTERVAL_S = 2
PING_MAX = 3
PINGS = {"ping_interval": f"{PING_INTERVAL_S}s", "ping_max": PING_MAX}
"""A server drops a silent uplink after about 8 s instead of several minutes, and the site then dials again."""
_GREETING = "5s"
"""How long a site waits for the hub's first message. The default of one second is too short for a slow uplink."""
_RESERVED = (HUB, "api", "ack", "fc", "copy", "event", "snapshot")
"""Other subjects below ``$JS.`` use these tokens."""
_MAX_NAME = 64
_WRITE_DEADLINE_S = 10
"""The default of nats-server."""
_ADDRESS = re.compile(r"(?:\[([0-9A-Fa-f:.]+)\]|([A-Za-z0-9][A-Za-z0-9.-]*)):([0-9]{1,5})")


def check_site_name(name: str, others: Iterable[str] = ()) -> str:
    """Return a name for a new site, or raise `SubjectError` or `ConfigurationError`.

    Names are compared without case, because each name is also the name of a folder.
    """
    check_name(name, "site")
    if name.lower() in _RESERVED:
        owner = "the hub" if name.lower() == HUB else "JetStream"
        raise ConfigurationError(f"the name {name!r} is reserved for {owner}. Choose another name for the site.")
    if len(name) > _MAX_NAME:
        raise ConfigurationError(f"site {name[:16]!r}... is longer than {_MAX_NAME} characters. Use a shorter name.")
    for other in others:
        if other.lower() == name.lower():
            raise ConfigurationError(
                f"site {other!r} exists already, and two sites cannot share a name. Choose another name, or pass "
                "--update to write this site's files again."
            )
    return name


def split_address(address: str) -> tuple[str, int]:
    """Split ``HOST:PORT``. Raises `ConfigurationError`."""
    found = _ADDRESS.fullmatch(address)
    if found is None or not 0 < int(found[3]) < 1 << 16:
        raise ConfigurationError(f"{address!r} is not an address. Write HOST:PORT, such as hub.example.org:7422.")
    return found[1] or found[2], int(found[3])


def join_address(host: str, port: int) -> str:
    """Format ``HOST:PORT``, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def server_name(site: str) -> str:
    """Return the name of a place's server, by which a node recognizes a place whose streams are missing."""
    return f"{site}@{HUB}"


def is_loopback(host: str) -> bool:
    """Return whether only this machine can reach a host."""
    return host.startswith("127.") or host in ("localhost", "::1")


def site_limits(alone_s: int) -> StreamLimits:
    """Return limits with which an outbox retains its events for at least twice the time that a site may be alone."""
    usual = StreamLimits()
    return usual if 2 * alone_s <= usual.max_age_s else StreamLimits(max_age_s=2.0 * alone_s)


def leaf_listener(host: str, port: int) -> dict[str, Any]:
    """Return the hub's ``leafnodes`` settings for sites that dial `host`. A loopback host is not exposed."""
    if host == "localhost":
        host = "127.0.0.1"
    elif not is_loopback(host):
        host = "::" if ":" in host else "0.0.0.0"
    return {"host": host, "port": port, "no_advertise": True}


def remote_settings(realm: str) -> dict[str, Any]:
    """Return the settings of a leaf connection to the hub, which denies the same subjects in both directions."""
    denied = uplink_denies(realm)
    return {"deny_exports": denied, "deny_imports": denied, "first_info_timeout": _GREETING}


def ping_max_of(settings: Settings) -> int:
    """Return the number of unanswered pings that a hub's or a site's configuration allows."""
    ping_max = settings.get("ping_max")
    return ping_max if isinstance(ping_max, int) else PING_MAX


def with_ping_max(settings: Settings, ping_max: int) -> Settings:
    """Return a configuration that allows this many unanswered pings, and a write that takes equally long.

    A server writes megabytes of an outbox at once, and closes a TLS connection if that exceeds its ``write_deadline``.
    A deadline that does not match the previous ``ping_max`` is the operator's, and is never lowered.
    """
    if ping_max == ping_max_of(settings):
        return settings
    allowed_s = _write_deadline_s(ping_max)
    previous_s = _write_deadline_s(ping_max_of(settings))
    changed: Settings = {"ping_max": ping_max}
    deadline_s = str(settings.get("write_deadline", _WRITE_DEADLINE_S)).removesuffix("s")
    # A deadline in another unit is the operator's too.
    if deadline_s.isdecimal() and (int(deadline_s) < allowed_s or int(deadline_s) == previous_s):
        changed["write_deadline"] = f"{allowed_s}s"
    return overridden(settings, changed)


def _write_deadline_s(ping_max: int) -> int:
    return max(_WRITE_DEADLINE_S, PING_INTERVAL_S * (ping_max + 1))
