"""Find a free port for a local nats-server."""

from .embedded._server_guardian import free_port

__all__ = ["free_port"]
