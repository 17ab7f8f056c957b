"""Finds the caller of each request, and serves the few paths that need no key."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence
from urllib.parse import unquote, urlsplit

from mcp.shared.auth import ProtectedResourceMetadata
from starlette.exceptions import HTTPException
from starlette.requests import HTTPConnection, Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp, Receive, Scope, Send

from .._web import BODY_LIMIT, error_response
from ..collector import collect_all
from ..errors import AgentBusError, Unauthorized, error_text
from ._calls import Caller
from ._clients import ClientRegistry
from ._endings import Ending
from ._frontend import Frontend
from ._oauth import InsufficientScope
from ._openai_questions import QUESTION_BYTES, QUESTION_PATHS, RESPONSES_PATH
from ._responses import escape_line_breaks
from ._users import check_client_rate, check_user_rate, identify, name_in_header, name_in_query

BURST = 200
"""The number of concurrent requests after which we collect garbage."""
COLLECT_AFTER_S = 0.05
HEALTH_PATH = "/healthz"
METADATA_PATH = "/.well-known/oauth-protected-resource"
_CARD_PATH = re.compile(r"/a2a/[^/]+(/0\.3)?/\.well-known/agent-card\.json")


class Entrance:
    """Removes surplus slashes from the path, and answers health checks, whose ``Host`` header may be anything."""

    def __init__(self, app: ASGIApp, frontend: Frontend, public_urls: Sequence[str]) -> None:
        self._app, self._frontend = app, frontend
        self._health_paths = {unquote(urlsplit(url).path) + HEALTH_PATH for url in ("", *public_urls)}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if (path := scope["path"]).endswith("/") or "//" in path:
            scope = {**scope, "path": "/" + "/".join(filter(None, path.split("/")))}
        app = self._health() if scope["path"] in self._health_paths else self._app
        await app(scope, receive, send)

    def _health(self) -> Response:
        is_connected = self._frontend.ctx.transport.connected
        status = "stopping" if self._frontend.drain.stopping else "ok" if is_connected else "disconnected"
        return JSONResponse({"status": status}, 200 if status == "ok" else 503, {"cache-control": "no-store"})


def metadata_route(frontend: Frontend) -> Route:
    """Serve the protected-resource metadata of RFC 9728, from which a client learns where to sign in."""

    async def metadata(request: Request) -> Response:
        if (oauth := frontend.clients.oauth) is None:
            raise HTTPException(404, "this gateway does not use OAuth. Send an API key")
        path = "/mcp" if request.path_params["resource"].endswith("/mcp") else ""
        document = ProtectedResourceMetadata.model_validate(
            {
                "resource": frontend.base_url(request) + path,
                "authorization_servers": [oauth.issuer],
                "scopes_supported": oauth.scopes or None,
            }
        )
        return JSONResponse(document.model_dump(mode="json", exclude_none=True))

    return Route(METADATA_PATH + "{resource:path}", metadata)


class Admission:
    """Refuses a request without a valid key, token or user, above a rate, or while the gateway stops."""

    def __init__(self, app: ASGIApp, frontend: Frontend, public_cards: bool) -> None:
        self._app, self._frontend, self._public_cards = app, frontend, public_cards
        self._clients: ClientRegistry = frontend.clients
        self._open = self._peak = 0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        drain = self._frontend.drain
        is_work = scope["method"] != "GET" or scope["path"] != "/mcp"  # That stream is silent, and never ends.
        if is_work:
            drain.begin_work()
        try:
            drain.check_accepting()
            caller = await self._caller(HTTPConnection(scope))
        except HTTPException as error:
            await error_response(error.status_code, error.detail, error.headers)(scope, receive, send)
        except AgentBusError as error:
            response = Ending(error).http_response()
            response.headers["connection"] = "close"
            await response(scope, receive, send)
        else:
            await self._serve(caller, scope, receive, send)
        finally:
            if is_work:
                drain.end_work()

    async def _caller(self, request: HTTPConnection) -> Caller:
        path = request.scope["path"]
        if path.startswith(METADATA_PATH) or (self._public_cards and _CARD_PATH.fullmatch(path)):
            return Caller(self._clients.anonymous)
        scheme, _, key = request.headers.get("authorization", "").partition(" ")
        key = key.strip() if scheme.lower() == "bearer" else ""
        if client := self._clients.find(key):
            caller = Caller(client)
        elif key and self._clients.oauth is not None:
            caller = await self._user(request, key)
        else:
            text = "the key is missing or not valid. Send the header `Authorization: Bearer KEY`"
            raise HTTPException(401, text, self._challenge(request))
        check_client_rate(caller.client)
        check_user_rate(caller)
        users = caller.client.settings.users
        is_in_body = users.field and path in QUESTION_PATHS
        if users.field and path.startswith(f"{RESPONSES_PATH}/"):  # A deletion has no body.
            identify(caller, name_in_query(request.scope["query_string"], users.field))
        # Chat programs list the models before any user has signed in.
        elif users.are_named and not is_in_body and not f"{path}/".startswith("/v1/models/"):
            identify(caller, name_in_header(request.headers, users.header))
        return caller

    async def _user(self, request: HTTPConnection, token: str) -> Caller:
        try:
            client, user = await self._clients.find_user(token)
        except InsufficientScope as error:
            challenge = self._challenge(request, 'error="insufficient_scope"', scopes=error.scopes)
            raise HTTPException(403, str(error), challenge) from None
        except Unauthorized as error:
            raise HTTPException(401, error_text(error), self._challenge(request, 'error="invalid_token"')) from None
        if client is None:  # Status 401 would make the client sign in again, with the same result.
            raise HTTPException(403, "the token is valid, but matches no client. Ask the gateway's operator for access")
        return Caller(client, user)

    def _challenge(self, request: HTTPConnection, *fields: str, scopes: Sequence[str] = ()) -> dict[str, str]:
        if (oauth := self._clients.oauth) is not None:
            resource = "/mcp" if request.scope["path"] == "/mcp" else ""
            fields += (f'resource_metadata="{self._frontend.base_url(request)}{METADATA_PATH}{resource}"',)
            scopes = scopes or oauth.scopes
            fields += (f'scope="{" ".join(scopes)}"',) if scopes else ()
        return {"WWW-Authenticate": f"Bearer {', '.join(fields)}".strip()}

    async def _serve(self, caller: Caller, scope: Scope, receive: Receive, send: Send) -> None:
        abort, scope = scope["state"]["abort"], {**scope, "user": caller}
        if scope["path"] in QUESTION_PATHS:
            scope[BODY_LIMIT] = QUESTION_BYTES
        caller.client.aborts.add(abort)
        self._open += 1
        self._peak = max(self._peak, self._open)
        try:
            await self._app(scope, receive, escape_line_breaks(send))
        finally:
            caller.client.aborts.discard(abort)
            caller.call = None  # The connection keeps the scope.
            self._open -= 1
            self._collect_after_burst()

    def _collect_after_burst(self) -> None:
        """The SDKs leave reference cycles, and `short_pauses` has frozen those of long requests. Without a complete
        collection, each burst would add to the memory until the memory has doubled.
        """
        if self._peak >= BURST and self._open <= self._peak // 20:
            self._peak = self._open
            asyncio.get_running_loop().call_later(COLLECT_AFTER_S, collect_all)
