"""The embedded nats-server that agentbus starts on demand, and the transport that connects to it.

`_server_launcher` starts nats-server. The embedded server has a standalone supervisor, `_server_guardian`.
"""

from ._shared_server import EmbeddedTransport

__all__ = ["EmbeddedTransport"]
