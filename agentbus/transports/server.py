"""The embedded nats-server."""

# ruff: noqa: F405
from .embedded._shared_server import *  # noqa: F403

__all__ = ["EmbeddedServer", "ServerAddress", "ServerOptions", "acquire", "acquire_url"]
