"""The websocket of a nats-server that agentbus runs: the way in for web pages. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from agentbus.errors import ConfigurationError

_ORIGIN = re.compile(r"https?://[^/\s?#@]+")


def websocket(
    port: int, origins: Sequence[str] = (), *, host: str = "127.0.0.1", tls: Mapping[str, object] | None = None
) -> dict[str, object]:
    """nats-server's settings of a websocket.

    Args:
        port: 1 to 65535.
        origins: those of the web pages that may connect, ``http://localhost:3000``; empty for any. Who connects must
            log in all the same, and programs other than browsers send no origin.
        host: the address to listen on.
        tls: the server's certificate; None for a websocket in the clear, which is for loopback.

    Raises:
        ConfigurationError: a value that can't be.
    """
    if not 0 < port < 1 << 16:
        raise ConfigurationError(f"a websocket on port {port}: use 1 to 65535")
    for origin in origins:
        if not _ORIGIN.fullmatch(origin):
            raise ConfigurationError(
                f"{origin!r} is not the origin of a web page: write it as https://shop.example:8443"
            )
    settings: dict[str, object] = {"host": host, "port": port, "compression": True}
    settings |= {"no_tls": True} if tls is None else {"tls": dict(tls)}
    if origins:
        settings["allowed_origins"] = list(origins)
    return settings
