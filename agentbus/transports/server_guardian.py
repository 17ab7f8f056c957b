"""`agentbus.transports.embedded._server_guardian`, by its short path."""

from .embedded._server_guardian import *  # noqa: F403
