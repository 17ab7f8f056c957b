"""The embedded nats-server that agentbus starts on demand, and the transport that connects to it."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._server import EmbeddedTransport
else:
    from ..._lazy import lazy_exports

    __getattr__ = lazy_exports(__name__, {"agentbus.transports.embedded._server": ("EmbeddedTransport", "ANYWHERE")})

__all__ = ["EmbeddedTransport"]
