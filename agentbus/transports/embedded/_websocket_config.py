"""The WebSocket settings of a nats-server that agentbus runs, through which web pages connect."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from agentbus.errors import ConfigurationError

_ORIGIN = re.compile(r"https?://[^/\s?#@]+")


def websocket(
    port: int, origins: Sequence[str] = (), *, host: str = "127.0.0.1", tls: Mapping[str, object] | None = None
) -> dict[str, object]:
    """Return the nats-server settings of a WebSocket listener for web pages.

    Args:
        port: The port, from 1 to 65535.
        origins: The origins of the pages that may connect, such as ``http://localhost:3000``, or empty for any origin.
            Clients must still log in, and programs other than browsers send no origin.
        host: The address to listen on.
        tls: The server's certificate settings. None disables TLS, which is meant for loopback.

    Raises:
        ConfigurationError: The port or an origin is invalid.
    """
    if not 0 < port < 1 << 16:
        raise ConfigurationError(f"a websocket cannot listen on port {port}. Use a port from 1 to 65535.")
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
