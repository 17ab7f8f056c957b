"""`agentbus.transports._interface`, by its short path."""

from .transports._interface import *  # noqa: F403
