"""`agentbus.transports.embedded._server`, by its short path."""

from .embedded._server import *  # noqa: F403
