"""Middleware, which wraps the handlers of agents."""

from .agents._middleware import Handler, Middleware, deadline, dedupe, limit, retry, trace

__all__ = ["Handler", "Middleware", "deadline", "dedupe", "limit", "retry", "trace"]
