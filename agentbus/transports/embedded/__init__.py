"""The nats-server that comes with agentbus, and the transport over it."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._transport import EmbeddedTransport
else:
    from ..._lazy import lazy_exports

    __getattr__ = lazy_exports(__name__, {"agentbus.transports.embedded._transport": ("EmbeddedTransport", "ANYWHERE")})

__all__ = ["EmbeddedTransport"]
