"""`agentbus.agents._middleware`, by its short path."""

from .agents._middleware import *  # noqa: F403
