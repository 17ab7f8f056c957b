"""The transport over a nats-server."""

from __future__ import annotations

from typing import TYPE_CHECKING

__all__ = ["Endpoint", "NatsStatistics", "NatsTransport"]

if TYPE_CHECKING:
    from ._endpoint import Endpoint
    from ._statistics import NatsStatistics
    from ._transport import NatsTransport
else:
    from ..._moved import served

    __getattr__ = served(__name__, "agentbus.transports.nats._transport", *__all__)
