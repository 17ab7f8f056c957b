"""Checks that every request passes before it reaches a route.

A page in a browser can send requests to a server on the same machine, directly or by DNS rebinding. The ``Origin``
and ``Host`` headers reveal both. Bodies are read here, so that no parser sees one that is too large or too deep.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from ipaddress import ip_address
from itertools import accumulate
from urllib.parse import unquote, urlsplit

from starlette.applications import Starlette
from starlette.datastructures import Headers
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.middleware.cors import CORSMiddleware
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Match
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ..errors import ConfigurationError

MAX_BODY_BYTES = 4 << 20
MAX_JSON_DEPTH = 64
DISCARD_S = 2.0
"""Seconds for which we discard a body that is too large. Many clients read the response only after sending."""
PUBLIC_URL = "agentbus.public_url"
"""The key in a request's scope of the public URL that the client has used. The value is empty if there is none."""
BODY_LIMIT = "agentbus.body_limit"
"""The key in a request's scope with which a middleware sets another limit for the request's body."""
EXPOSED_HEADERS = (
    "Agentbus-Status",
    "Idempotent-Replayed",
    "Mcp-Session-Id",
    "Retry-After",
    "WWW-Authenticate",
    "X-Should-Retry",
)
_NOT_BRACKETS = bytes(set(range(256)) - set(b"[]{}"))
_DEPTH_CHANGE = dict(zip(b"[{]}", (1, 1, -1, -1), strict=True))


def web_app(
    routes: Sequence[BaseRoute],
    *,
    host: str = "127.0.0.1",
    public_url: str | Sequence[str] | None = None,
    allow_origins: Sequence[str] = (),
    max_body_bytes: int = MAX_BODY_BYTES,
    middleware: Sequence[Middleware] = (),
) -> Starlette:
    """Build an application that checks each request. An `HTTPException` from a route becomes an `error_response`.

    Args:
        routes: The routes, without the path prefix of `public_url`.
        host: The address that the server listens on. Loopback names and the machine's own addresses are accepted too.
        public_url: The address of a proxy in front of the server, or several addresses. A proxy may remove the path
            prefix or keep it.
        allow_origins: The origins of foreign web pages that may send requests and read the responses, or ``*``.
        max_body_bytes: Larger bodies receive status 413.
        middleware: Runs after the checks of ``Host`` and ``Origin``, and before the body is read.
    """
    urls = [checked_public_url(url) for url in ([public_url] if isinstance(public_url, str) else public_url or ())]
    cors = Middleware(
        CORSMiddleware,
        allow_origins,
        allow_methods=["*"],
        allow_headers=["*"],
        expose_headers=EXPOSED_HEADERS,
        allow_private_network=True,
    )
    checks = [
        Middleware(_AddressCheck, routes, host, list(filter(None, urls)), allow_origins),
        *([cors] if allow_origins else []),
        *middleware,
        Middleware(_BodyCheck, max_body_bytes),
    ]
    app = Starlette(routes=routes, middleware=checks, exception_handlers={HTTPException: _render})
    app.router.redirect_slashes = False  # The redirect would name the address behind the proxy.
    return app


def error_response(status: int, message: str, headers: Mapping[str, str] | None = None, kind: str = "") -> Response:
    """Return the refusal of a request as JSON, in the form that OpenAI's clients display."""
    text = message.encode(errors="replace").decode()  # It may quote a lone surrogate from the request.
    error = {"message": text, "type": kind or "HttpError", "code": status, "ending": "not_started"}
    return JSONResponse({"error": error}, status, headers)


def replay_body(body: bytes, receive: Receive) -> Receive:
    """Return a `receive` from which the next application can read a body that was already read."""
    unread = [body]

    async def replay() -> Message:
        return {"type": "http.request", "body": unread.pop(), "more_body": False} if unread else await receive()

    return replay


@lru_cache(maxsize=16)
def is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def checked_public_url(url: str | None) -> str:
    """Return `url` without a final slash, or an empty string for None. Raises `ConfigurationError` if it is invalid."""
    if not url:
        return ""
    scheme, host, _ = _origin(url)
    if scheme not in {"http", "https"} or not host or set(url) & set("?#@ "):
        raise ConfigurationError(
            f"{url!r} is not a valid --public-url (public_url=). Write it like https://example.org/agents"
        )
    return url.rstrip("/")


def checked_origin(origin: str) -> str:
    """Return an origin as browsers send it. Raises `ConfigurationError` if it is invalid."""
    found = re.fullmatch(r"(\*|null|[a-z][a-z0-9+.-]*://[^/?#@*\s]*)/?", origin.lower())
    if found is None:
        raise ConfigurationError(
            f"{origin!r} is not a valid --allow-origin (allow_origin=). Write it like https://app.example.org"
        )
    return found[1].removesuffix({"http": ":80", "https": ":443"}.get(found[1].partition(":")[0], ""))


@lru_cache(maxsize=16)  # Every request has a `Host`, and clients use few of them.
def _origin(url: str) -> tuple[str, str, int]:
    """Return the scheme, host and port of a URL. They are empty if the URL is malformed."""
    try:
        parts = urlsplit(url)
        return parts.scheme, parts.hostname or "", parts.port or (443 if parts.scheme == "https" else 80)
    except ValueError:
        return "", "", 0


async def _render(request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    return error_response(error.status_code, error.detail, error.headers)


class _AddressCheck:
    """Refuses a foreign ``Host`` or ``Origin``, and removes the path prefix of the public URL."""

    def __init__(
        self, app: ASGIApp, routes: Sequence[BaseRoute], host: str, public_urls: Sequence[str], allowed: Sequence[str]
    ) -> None:
        self._app, self._routes, self._allowed = app, routes, allowed
        self._public = {url: (_origin(url), unquote(urlsplit(url).path)) for url in public_urls}
        self._origins = {origin for origin, _ in self._public.values()}
        self._hosts = {host.lower(), *(origin[1] for origin in self._origins)} - {""}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        app = self._refusal(scope) or self._app
        scope[PUBLIC_URL] = url = self._public_url(scope) if self._public else ""
        await app(self._without_prefix(scope, self._public[url][1]) if url else scope, receive, send)

    def _public_url(self, scope: Scope) -> str:
        """Return the public URL that fits the request best. The first URL wins a tie."""
        host = Headers(scope=scope).get("host", "")

        def fit(url: str) -> tuple[bool, int, bool]:
            origin, prefix = self._public[url]
            asked = _origin(f"{origin[0]}://{host}")
            return asked[1] == origin[1], len(prefix) * f"{scope['path']}/".startswith(f"{prefix}/"), asked == origin

        return max(self._public, key=fit)

    def _refusal(self, scope: Scope) -> Response | None:
        headers = Headers(scope=scope)
        host, origin = headers.get("host", ""), headers.get("origin")
        own = _origin(f"{scope['scheme']}://{host}")
        remedy = "If clients use this address, start the server with it as --public-url (public_url= in Python)"
        if "@" in host or not (own[1] in self._hosts or is_loopback(own[1]) or own[1] == scope["server"][0]):
            return error_response(421, f"the Host {host!r} is not an address of this server. {remedy}")
        if origin is None or {origin, "*"} & {*self._allowed} or _origin(origin) in (own, *self._origins):
            return None
        remedy += ". To let another web page use a gateway, pass that page's origin as --allow-origin"
        return error_response(403, f"the Origin {origin!r} is not an address of this server. {remedy}")

    def _without_prefix(self, scope: Scope, prefix: str) -> Scope:
        if not prefix or not f"{scope['path']}/".startswith(f"{prefix}/"):
            return scope
        # A prefix such as /agents can also be the start of a route, if the proxy has removed the prefix already.
        inner = {**scope, "path": scope["path"].removeprefix(prefix) or "/"}
        return inner if any(route.matches(inner)[0] is not Match.NONE for route in self._routes) else scope


class _BodyCheck:
    """Reads the whole body, and refuses one that is too large or nested too deeply."""

    def __init__(self, app: ASGIApp, max_bytes: int) -> None:
        self._app, self._max_bytes = app, max_bytes

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            receive = replay_body(await self._read(scope, receive), receive)
        except ClientDisconnect:
            return
        except HTTPException as error:
            await error_response(error.status_code, error.detail)(scope, receive, send)
            return
        await self._app(scope, receive, send)

    async def _read(self, scope: Scope, receive: Receive) -> bytes:
        max_bytes: int = scope.get(BODY_LIMIT, self._max_bytes)
        headers = Headers(scope=scope)
        announced = int(headers.get("content-length", 0))
        if announced > max_bytes and "expect" in headers:
            raise _too_large(max_bytes)
        body = bytearray()
        has_more = True
        while has_more:
            chunk, has_more = await _next_chunk(receive)
            body += chunk
            if max(announced, len(body)) > max_bytes:
                with suppress(TimeoutError):
                    async with asyncio.timeout(DISCARD_S):
                        while has_more:
                            _, has_more = await _next_chunk(receive)
                raise _too_large(max_bytes)
        if _is_too_deep(whole := bytes(body)):
            raise HTTPException(400, f"the JSON is nested more than {MAX_JSON_DEPTH} levels deep. Send flatter data")
        return whole


async def _next_chunk(receive: Receive) -> tuple[bytes, bool]:
    """Return the next chunk of a body, and whether more follow. Raises `ClientDisconnect`."""
    message = await receive()
    if message["type"] == "http.disconnect":
        raise ClientDisconnect
    return message.get("body", b""), message.get("more_body", False)


def _too_large(max_bytes: int) -> HTTPException:
    return HTTPException(413, f"the body is larger than {max_bytes:,} bytes. Send less in one request")


def _is_too_deep(body: bytes) -> bool:
    """Measure the nesting without recursion. Brackets inside strings do not count."""
    if body.count(b"[") + body.count(b"{") <= MAX_JSON_DEPTH:
        return False
    outside_strings = b"".join(body.replace(b"\\\\", b"").replace(b'\\"', b"").split(b'"')[::2])
    brackets = outside_strings.translate(None, _NOT_BRACKETS)
    return max(accumulate(map(_DEPTH_CHANGE.__getitem__, brackets)), default=0) > MAX_JSON_DEPTH
