"""The transport over a nats-server."""

from __future__ import annotations

from typing import TYPE_CHECKING

__all__ = ["Endpoint", "NatsStatistics", "NatsTransport"]

if TYPE_CHECKING:
    from .endpoint import Endpoint
    from .statistics import NatsStatistics
    from .transport import NatsTransport
else:
    from ..._moved import served

    __getattr__ = served(__name__, "agentbus.transports.nats.transport", *__all__)
