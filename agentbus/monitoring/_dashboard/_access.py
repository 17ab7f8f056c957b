"""Require the dashboard's token on every request.

The printed link carries the token in its query. That request receives a cookie and a redirect to the same address
without the token, so that the token stays out of the browser's address bar. Programs send it as a bearer token.
A second token opens only the metrics, so that Prometheus does not hold the token of the controls.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets
from pathlib import Path
from urllib.parse import quote, urlencode

from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response
from starlette.types import ASGIApp, Receive, Scope, Send

from ..._support._file_operations import permissions, replace_file
from ..._support._state_folders import remove_group_access
from ..._web import error_response
from ...errors import ConfigurationError

COOKIE_S = 30 * 86400
MIN_TOKEN = 32
STATIC = Path(__file__).parent / "static"
PRIVATE = {"Cache-Control": "no-store", "Referrer-Policy": "same-origin", "X-Content-Type-Options": "nosniff"}
"""The headers of every response."""


def load_token(path: Path) -> str:
    """Read the token, or create it if the file does not exist. Raises `ConfigurationError`."""
    try:
        if not path.exists():
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            replace_file(path, f"{secrets.token_urlsafe(32)}\n".encode())
        remove_group_access(path)
        token, mode = path.read_bytes().decode(errors="replace").strip(), permissions(path)
    except OSError as error:
        raise ConfigurationError(
            f"cannot keep the dashboard's token in {path} ({error.strerror}). Set AGENTBUS_HOME to a folder of yours"
        ) from None
    if mode & 0o077:
        raise ConfigurationError(f"other users may read the token in {path}. Delete the file to get a new token")
    if len(token) < MIN_TOKEN or quote(token, safe="") != token:
        raise ConfigurationError(f"{path} does not contain a valid token. Delete the file to get a new token")
    return token


class TokenCheck:
    """ASGI middleware that refuses requests without the token.

    Args:
        metrics_token: The bearer token that opens only ``/metrics``.
        base: The path under which browsers see the dashboard, with a final slash.
        secure: Whether browsers use HTTPS.
    """

    def __init__(self, app: ASGIApp, token: str, metrics_token: str, base: str, secure: bool) -> None:
        self._metrics_token = metrics_token
        self._app, self._token, self._base, self._secure = app, token, base, secure
        # Cookies ignore ports, so dashboards on one host need different names.
        self._cookie = f"agentbus-{hashlib.sha256(token.encode()).hexdigest()[:8]}"
        self._locked = (STATIC / "locked.html").read_text("utf-8")

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await (self._response(Request(scope)) or self._app)(scope, receive, send)

    def _response(self, request: Request) -> Response | None:
        if request.method == "GET" and self._is_token(request.query_params.get("token", "")):
            return self._sign_in(request)
        bearer = request.headers.get("authorization", "").removeprefix("Bearer ")
        if self._is_token(request.cookies.get(self._cookie, "")) or self._is_token(bearer):
            return None
        headers = PRIVATE | {"WWW-Authenticate": "Bearer"}
        if request.scope["path"] == "/metrics":
            if hmac.compare_digest(bearer.encode(errors="replace"), self._metrics_token.encode()):
                return None
            return error_response(
                401, "The token is missing or wrong. Send the content of metrics-token as a bearer token", headers
            )
        if "text/html" in request.headers.get("accept", ""):
            return HTMLResponse(self._locked, 401, headers)
        return error_response(401, "The token is missing or wrong. Open the link that the command printed", headers)

    def _is_token(self, given: str) -> bool:
        return hmac.compare_digest(given.encode(errors="replace"), self._token.encode())

    def _sign_in(self, request: Request) -> Response:
        query = urlencode([pair for pair in request.query_params.multi_items() if pair[0] != "token"])
        target = self._base + quote(request.scope["path"].lstrip("/")) + f"?{query}" * bool(query)
        response = RedirectResponse(target, 303, PRIVATE)
        path = self._base.rstrip("/") or "/"
        response.set_cookie(
            self._cookie, self._token, COOKIE_S, path=path, secure=self._secure, httponly=True, samesite="strict"
        )
        return response
