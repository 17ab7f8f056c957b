"""Transports, which connect a node to a broker, and their URLs.

| URL | broker |
|---|---|
| ``memory://`` or ``memory://NAME`` | a broker in this process, for the nodes of one event loop |
| ``embedded://`` or ``embedded://NAME`` | the nats-server that this user's processes share; started when needed |
| ``nats://[USER:PASSWORD@]HOST[:PORT][,...]`` | a nats-server |
| ``tls://...`` | a nats-server that must use TLS |

How much bulk data may be in transit? `_support/_congestion_window` measures a line, and `_receive_window` shares it
among the readers: `nats/_pull_window`, `nats/_paced_reads`, content and weights. `nats/_upload_queue` paces the writes.
"""

from __future__ import annotations

import os

from ..errors import ConfigurationError, UnknownScheme
from ._interface import Transport
from .nats import NatsTransport

ENVIRONMENT = "AGENTBUS_URL"
DEFAULT = "embedded://"
SCHEMES = ("memory://", "embedded://", "nats://", "tls://")


def open_transport(url: str | None, *, name: str) -> Transport:
    """Create the transport for a URL, without connecting it.

    Args:
        url: The broker's URL. The default is ``$AGENTBUS_URL``, or the embedded server if that is not set.
        name: The name of the node, which appears in the broker's logs.

    Raises:
        UnknownScheme: No transport supports the URL's scheme.
    """
    url = url or os.environ.get(ENVIRONMENT) or DEFAULT
    scheme, separator, rest = url.partition("://")
    match scheme if separator else "":
        case "memory":
            from .memory import MemoryBroker, MemoryTransport

            try:
                broker = MemoryBroker.named(rest)
            except RuntimeError:
                text = f"{url} needs a running event loop. Create the Node inside a coroutine."
                raise ConfigurationError(text) from None
            return MemoryTransport(broker, name=name)
        case "embedded":
            from .embedded import EmbeddedTransport

            return EmbeddedTransport(rest, name=name)
        case "nats" | "tls":
            return NatsTransport(url, name=name)
        case _:
            shown = f"{scheme}://..." if separator else url.rpartition("@")[2]  # hide any password
            hint = "" if separator else f": did you mean nats://{'USER:PASSWORD@' if '@' in url else ''}{shown}?"
            raise UnknownScheme(f"{shown!r} has no supported URL scheme. Use one of {', '.join(SCHEMES)}{hint}")


__all__ = ["open_transport"]
