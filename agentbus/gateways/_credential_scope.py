"""Prevents an `A2aAgent` from sending credentials to an origin that appears only in the server's agent card."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any

import httpx2

from ..errors import ConfigurationError
from ._external import SameOriginClient, same_origin

WITHHELD = "agentbus.credentials_withheld"
"""The extension that marks a request which was sent without the credentials."""
PROTOCOL_HEADERS = frozenset(
    {
        "a2a-extensions",
        "a2a-version",
        "accept",
        "accept-encoding",
        "cache-control",
        "connection",
        "content-length",
        "content-type",
        "host",
        "traceparent",
        "user-agent",
    }
)
"""The headers that any origin receives. A key can have any other name, which the agent card may even choose."""


class CredentialScopedClient(SameOriginClient):
    """Sends credentials only to the origin of `server_url` and to `allowed`."""

    def __init__(self, server_url: str, allowed: Sequence[httpx2.URL], **options: Any) -> None:
        super().__init__(server_url, **options)
        self._trusted = [origin_of(httpx2.URL(server_url)), *allowed]

    async def send(self, request: httpx2.Request, **options: Any) -> httpx2.Response:
        if any(same_origin(origin, origin_of(request.url)) for origin in self._trusted):
            request.extensions.setdefault("mcp.server_url", self._server_url)
        else:
            for name in request.headers.keys() - PROTOCOL_HEADERS:
                del request.headers[name]
            options["auth"] = None
            request.extensions[WITHHELD] = True
        return await super().send(request, **options)


def origin_of(url: httpx2.URL) -> httpx2.URL:
    return httpx2.URL(scheme=url.scheme, host=url.host, port=url.port)


def checked_origins(origins: str | Iterable[str]) -> list[httpx2.URL]:
    """Parse ``allow_origin=``. Raises `ConfigurationError`."""
    return [_checked_origin(origin) for origin in ([origins] if isinstance(origins, str) else origins)]


def _checked_origin(origin: str) -> httpx2.URL:
    with suppress(TypeError, httpx2.InvalidURL):
        url = httpx2.URL(origin)
        if url.scheme in ("http", "https") and url.host and "*" not in url.host and url.raw_path == b"/":
            return origin_of(url)
    raise ConfigurationError("allow_origin= takes origins without a path or a wildcard, such as https://example.org")
