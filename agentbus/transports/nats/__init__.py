"""The transport for ``nats://`` and ``tls://``, which connects to a nats-server."""

from ._broker_url import Endpoint
from ._statistics import NatsStatistics
from ._transport import NatsTransport

__all__ = ["Endpoint", "NatsStatistics", "NatsTransport"]
