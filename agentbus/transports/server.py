"""The embedded nats-server."""

from .embedded._config import ServerOptions
from .embedded._shared_server import acquire_url

__all__ = ["ServerOptions", "acquire_url"]
