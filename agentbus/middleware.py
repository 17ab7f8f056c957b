"""Middleware, which wraps the handlers of agents."""

# ruff: noqa: F405
from .agents._middleware import *  # noqa: F403

__all__ = ["Handler", "Middleware", "deadline", "dedupe", "limit", "retry", "stack", "trace"]
