"""The embedded nats-server that agentbus starts on demand, and the transport that connects to it."""

# The names that are not in `__all__` are from a released module of the same path.
from ._shared_server import ANYWHERE as ANYWHERE
from ._shared_server import EmbeddedTransport

__all__ = ["EmbeddedTransport"]
