"""The transport for ``nats://`` and ``tls://``, which connects to a nats-server."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._endpoint import Endpoint
    from ._statistics import NatsStatistics
    from ._transport import NatsTransport
else:
    from ..._lazy import lazy_exports

    __getattr__ = lazy_exports(
        __name__,
        {
            "agentbus.transports.nats._endpoint": ("Endpoint",),
            "agentbus.transports.nats._statistics": ("NatsStatistics",),
            "agentbus.transports.nats._transport": ("NatsTransport",),
        },
    )

__all__ = ["Endpoint", "NatsStatistics", "NatsTransport"]
