"""Serve the page, its views and its actions."""

from __future__ import annotations

import html
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self, cast
from urllib.parse import urlsplit

from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from ..._support._state_folders import state_home
from ..._text._secret_masking import mask_credentials
from ..._text._terminal_escaping import json_text
from ..._web import WebServer, checked_public_url, error_response, web_app
from ...errors import AgentBusError
from ...runtime._node import Node
from ._access import PRIVATE, STATIC, TokenCheck, load_token
from ._actions import InvalidAction, PageActions
from ._network import NetworkFacts
from ._notifier import WebhookNotifier, check_webhook
from ._views import PageViews

if TYPE_CHECKING:
    from ...security import Identity, KeyPair
    from ...security.approvals import WaitingCall

POLICY = "default-src 'self'; base-uri 'self'; form-action 'self'; frame-ancestors 'none'"
"""The Content-Security-Policy. The page loads nothing from other hosts, runs no inline code, and cannot be framed."""
MEDIA_TYPES = {".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml"}
EXTRAS = {"Approvals": ("security", ("nacl", "nkeys")), "Budgets": ("models", ("pydantic",))}
"""The extra that a source needs, and its packages."""


def _type_and_size(call: WaitingCall) -> str:
    return f"({call.type or 'unknown type'}, {call.payload_size} bytes)"


class Dashboard:
    """Serves the dashboard of a node's realm inside ``async with``.

    Args:
        node: A started node without agents.
        identity: The node's identity. Its role decides what the page shows and allows.
        host, port: The address to listen on. Port 0 is any free port.
        public_url: The address of a proxy in front of the dashboard.
        tls_cert, tls_key: The PEM files of a certificate chain and its key, with which the dashboard serves HTTPS.
        read_only: Allow no actions.
        signer: The key that signs decisions about approvals, and its enrolment.
        show_request: Formats the request of a call that waits for approval.
        notify: The URL of a webhook for new problems.
        notify_resolved: Also post the end of each problem.
        folder: Where the tokens are kept. The default is ``dashboard/REALM`` in ``AGENTBUS_HOME``.

    Attributes:
        url: The page's address, without the token.
        link: The address with the token.
        metrics_token_file: The file with the token for ``/metrics``.

    Raises:
        ConfigurationError: An argument is invalid, the token cannot be kept, or the port is in use.
    """

    def __init__(
        self,
        node: Node,
        *,
        identity: Identity | None = None,
        host: str = "127.0.0.1",
        port: int = 0,
        public_url: str | None = None,
        tls_cert: str | Path | None = None,
        tls_key: str | Path | None = None,
        read_only: bool = False,
        signer: tuple[KeyPair, bytes] | None = None,
        show_request: Callable[[WaitingCall], str] = _type_and_size,
        notify: str | None = None,
        notify_resolved: bool = False,
        folder: Path | None = None,
    ) -> None:
        if notify is not None:
            check_webhook(notify)
        self.url = self.link = ""
        self._public_url, self._notify = checked_public_url(public_url), notify
        self._folder = folder or state_home() / "dashboard" / node.subjects.realm
        self.token_file = self._folder / "token"
        self._token = load_token(self.token_file)
        self.metrics_token_file, self._notify_resolved = self._folder / "metrics-token", notify_resolved
        tokens = self._token, load_token(self.metrics_token_file)
        self.facts = NetworkFacts(node, identity)
        hint = "" if read_only or signer else "To approve or refuse calls here, start the dashboard with --key FILE."
        self.views = PageViews(self.facts, show_request, hint)
        self._actions = PageActions(self.facts, self.views.turns, self.views.problems, signer, read_only=read_only)
        base = f"{urlsplit(self._public_url).path}/"
        secure = self._public_url.startswith("https:") if self._public_url else tls_cert is not None
        access = Middleware(TokenCheck, *tokens, base, secure)
        app = web_app(self._routes(base), host=host, public_url=public_url, max_body_bytes=1 << 16, middleware=[access])
        app.add_exception_handler(404, partial(_not_found, _page("not-found.html", base)))
        self._server = WebServer(app, name="the dashboard", host=host, port=port, tls_cert=tls_cert, tls_key=tls_key)
        self._exit = AsyncExitStack()

    async def __aenter__(self) -> Self:
        await self._exit.enter_async_context(self._server)
        self._exit.push_async_callback(self.facts.stop)
        self.url = self._public_url or self._server.url.replace("//0.0.0.0:", "//127.0.0.1:").replace("[::]", "[::1]")
        self.link = f"{self.url}/?token={self._token}"
        self.facts.start({name: extra for name, (extra, needed) in EXTRAS.items() if not all(map(find_spec, needed))})
        self.views.turns.keep_current()
        if self._notify is not None:
            notifier = WebhookNotifier(
                self._notify, self.facts, self.views.problems, self.url, self._folder, resolved=self._notify_resolved
            )
            self.facts.spawn(notifier.run(), "notifications")
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._exit.aclose()

    @property
    def local_url(self) -> str:
        """The address that the server listens on."""
        return self._server.url

    def _routes(self, base: str) -> list[Route]:
        page = _page("index.html", base)
        routes = [Route(f"/{name}", _fixed(page, "text/html")) for name in ("", *self.views.by_name)]
        routes += [
            Route(f"/static/{path.name}", _fixed(path.read_text("utf-8"), MEDIA_TYPES[path.suffix]))
            for path in STATIC.iterdir()
            if path.suffix in MEDIA_TYPES
        ]
        routes += [Route(f"/api/{name}", partial(self._view, name)) for name in self.views.by_name]
        return [*routes, Route("/metrics", self._metrics), Route("/api/actions/{name}", self._act, methods=["POST"])]

    async def _view(self, name: str, request: Request) -> Response:
        await self.facts.watch()
        try:
            return _json(await self.views.render(name, request.query_params) | {"controls": [*self._actions.by_name]})
        except AgentBusError as error:
            raise HTTPException(503, mask_credentials(str(error))) from None

    async def _metrics(self, _: Request) -> Response:
        if find_spec("prometheus_client") is None:
            raise HTTPException(503, '/metrics needs more packages. Run: pip install "agentbus-network[monitoring]"')
        from ._realm_metrics import MEDIA_TYPE, realm_metrics

        await self.facts.watch(scrape=True)
        return Response(realm_metrics(self.facts, self.views.problems()), media_type=MEDIA_TYPE, headers=PRIVATE)

    async def _act(self, request: Request) -> Response:
        action = self._actions.by_name.get(request.path_params["name"])
        if action is None:
            allowed = ", ".join(self._actions.by_name) or "none"
            raise HTTPException(403, f"--read-only, --key or the role forbids this action. Allowed actions: {allowed}")
        try:
            body: object = await request.json()
        except ValueError:
            body = None
        if not isinstance(body, dict):
            raise HTTPException(400, "the body of an action must be a JSON object")
        if not self.facts.node.transport.connected:
            raise HTTPException(503, "the broker is not reachable, so nothing was done. Try again later")
        try:
            return _json({"text": await action(cast("dict[str, Any]", body))})
        except (InvalidAction, UnicodeError) as error:
            raise HTTPException(400, str(error)) from None
        except AgentBusError as error:
            raise HTTPException(409, mask_credentials(str(error))) from None


def _page(name: str, base: str) -> str:
    return (STATIC / name).read_text("utf-8").replace("{base}", html.escape(base))


async def _not_found(page: str, request: Request, error: Exception) -> Response:
    """Answer a browser with a page, and a program with JSON."""
    if "text/html" not in request.headers.get("accept", ""):
        return error_response(404, error.detail if isinstance(error, HTTPException) else str(error), PRIVATE)
    return Response(page, 404, PRIVATE | {"Content-Security-Policy": POLICY}, "text/html")


def _json(body: object) -> Response:
    return Response(json_text(body, ensure_ascii=True), media_type="application/json", headers=PRIVATE)


def _fixed(content: str, media_type: str) -> Callable[[Request], Any]:
    async def respond(_: Request) -> Response:
        return Response(content, media_type=media_type, headers=PRIVATE | {"Content-Security-Policy": POLICY})

    return respond
