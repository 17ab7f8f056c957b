"""What `McpTools` and `A2aAgent` share: the checks of their arguments, an HTTP client, and the wording of errors."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, cast
from urllib.parse import urlsplit

import httpx2

from .._text._strings import clip
from ..errors import ConfigurationError, error_text

CONNECT_S = 10.0
LOGIN_S = 300.0
"""Replaces `CONNECT_S` for the first request with ``auth=``, because a person may have to sign in."""
MAX_REDIRECTS = 5


class SameOriginClient(httpx2.AsyncClient):
    """Follows a redirect only within the origin, so that no other server receives the keys in the headers.

    A redirected request keeps its method and its body. Status 303 means that a POST was processed, so it is followed
    only for a GET.

    Args:
        server_url: The address for which an OAuth provider of the MCP SDK was created. The provider refuses any other
            address, unless a request names this one, and an A2A server has several addresses.
        options: The arguments of ``httpx2.AsyncClient``.
    """

    def __init__(self, server_url: str, **options: Any) -> None:
        super().__init__(**options)
        self._server_url, self._origin = server_url, httpx2.URL(server_url)

    async def send(self, request: httpx2.Request, **options: Any) -> httpx2.Response:
        options["follow_redirects"] = False
        if same_origin(self._origin, request.url):
            request.extensions.setdefault("mcp.server_url", self._server_url)
        response = await super().send(request, **options)
        for _ in range(MAX_REDIRECTS):
            target = response.next_request
            if target is None or not same_origin(request.url, target.url):
                break
            if response.status_code == 303 and request.method != "GET":
                break
            await response.aclose()
            request = httpx2.Request(
                request.method,
                target.url,
                headers=request.headers,
                stream=request.stream,
                extensions=request.extensions,
            )
            response = await super().send(request, **options)
        return response


def same_origin(old: httpx2.URL, new: httpx2.URL) -> bool:
    """The change from HTTP to HTTPS on the default ports also counts."""
    upgrade = (old.scheme, new.scheme, old.port) == ("http", "https", None)
    return (old.userinfo, old.host, old.port) == (new.userinfo, new.host, new.port) and (
        old.scheme == new.scheme or upgrade
    )


def describe_status(response: httpx2.Response, body: str) -> str:
    """Describe an HTTP error in one line, with its remedy. Keys that the server quotes are removed."""
    for name, value in response.request.headers.items():
        if re.search("auth|key|token|secret|cookie", name) and len(key := value.rpartition(" ")[2]) >= 8:
            body = body.replace(key, "(secret)")
    text = f"HTTP status {response.status_code} {response.reason_phrase}".strip()
    if details := clip(" ".join(body.split()), 500):
        text += f" ({details})"
    if wait := response.headers.get("retry-after"):
        text += f", Retry-After: {clip(wait, 40)}"
    if response.status_code in (401, 403):
        text += ". The server has refused the credentials. Check headers= or auth="
    elif response.next_request is not None:
        target = response.next_request.url.copy_with(userinfo=b"", query=None, fragment=None)
        text += f". The redirect to {target} was not followed. If you trust that address, use it in url="
    return text


def checked_url(url: object, example: str) -> str:
    try:
        if isinstance(url, str) and urlsplit(url).scheme in ("http", "https") and urlsplit(url).hostname:
            return url
    except ValueError:
        pass
    raise ConfigurationError(f"url= is not an HTTP address. Write it like {example}")


def checked_headers(headers: object) -> dict[str, str]:
    """Raises `ConfigurationError`, which does not quote a value, because it may be a key."""
    if headers is not None and not isinstance(headers, Mapping):
        raise ConfigurationError('headers= takes a dictionary, such as {"Authorization": "Bearer KEY"}')
    checked: dict[str, str] = {}
    for name, value in cast("Mapping[object, object]", headers or {}).items():
        if not isinstance(name, str) or not isinstance(value, str) or not re.fullmatch("[ -~]*", value):
            raise ConfigurationError(f"the header {name!r} must be one line of ASCII text. Check for a final newline")
        checked[name] = value.strip()
    return checked


def checked_auth(auth: object) -> httpx2.Auth | None:
    if auth is not None and not isinstance(auth, httpx2.Auth):
        raise ConfigurationError(
            f"auth= cannot use a {type(auth).__module__}.{type(auth).__name__}. Pass an httpx2.Auth, such as "
            "mcp.client.oauth.ClientCredentialsAuth, or put a key into headers="
        )
    return auth


def cause_of(error: BaseException) -> str:
    """Describe an error of an SDK in one line. The MCP client wraps errors in exception groups."""
    while isinstance(error, BaseExceptionGroup):
        error = cast("BaseException", error.exceptions[0])  # pyright: ignore[reportUnknownMemberType]
    return clip(f"{type(error).__name__}: {error_text(error)}".partition("\n")[0].removesuffix(": "), 1000)
