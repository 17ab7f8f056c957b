"""The embedded nats-server that agentbus starts on demand, and the transport that connects to it."""

from ._shared_server import EmbeddedTransport

__all__ = ["EmbeddedTransport"]
