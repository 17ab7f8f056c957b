"""The web stack that all HTTP servers of agentbus share: Starlette on uvicorn.

`WebServer` serves an ASGI application in the running event loop and disconnects clients that stall. `web_app` builds
an application that checks ``Host``, ``Origin`` and the body of every request before a route sees the request.

It needs the extra ``web``.
"""

from __future__ import annotations

from importlib.util import find_spec

from ..errors import ConfigurationError

if find_spec("starlette") is None or find_spec("uvicorn") is None:
    raise ConfigurationError('serving HTTP needs Starlette and uvicorn. Run: pip install "agentbus-network[web]"')

from ._request_checks import (
    BODY_LIMIT,
    MAX_BODY_BYTES,
    PUBLIC_URL,
    checked_origin,
    checked_public_url,
    error_response,
    is_loopback,
    replay_body,
    web_app,
)
from ._server import WebServer

__all__ = [
    "BODY_LIMIT",
    "MAX_BODY_BYTES",
    "PUBLIC_URL",
    "WebServer",
    "checked_origin",
    "checked_public_url",
    "error_response",
    "is_loopback",
    "replay_body",
    "web_app",
]
