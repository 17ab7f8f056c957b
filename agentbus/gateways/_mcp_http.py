"""The route ``/mcp``. It keeps no sessions, so any gateway process can answer any request.

The SDK's transport answers most requests. For a client of 2025, that transport builds a whole connection for each
request, with seven tasks, and it cannot match a cancellation with its call. So `_McpEndpoint` passes the tool calls of
these clients directly to the SDK's `serve_one`, in the task of the HTTP request.
"""

from __future__ import annotations

import secrets
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, NoReturn

import anyio
import mcp_types as types
from mcp.server import Server
from mcp.server.connection import Connection
from mcp.server.runner import modern_error_data, serve_one
from mcp.server.streamable_http import MCP_SESSION_ID_HEADER, check_accept_headers
from mcp.server.streamable_http_manager import StreamableHTTPSessionManager
from mcp.shared.exceptions import NoBackChannelError
from mcp.shared.inbound import MCP_PROTOCOL_VERSION_HEADER
from mcp.shared.jsonrpc_dispatcher import progress_token_from_params
from mcp.shared.message import ServerMessageMetadata
from mcp.shared.transport_context import TransportContext
from mcp_types.version import HANDSHAKE_PROTOCOL_VERSIONS
from pydantic import ValidationError
from starlette.datastructures import MutableHeaders
from starlette.requests import Request
from starlette.routing import BaseRoute, Route
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from .._web import replay_body
from ._calls import Caller
from ._frontend import Frontend, caller_of
from ._idempotency import HEADER, idempotent
from ._mcp_names import ToolNames
from ._mcp_server import McpHandlers
from ._responses import STREAM_HEADERS, WAITING, Keepalive, until_disconnected

_http_caller: ContextVar[Caller] = ContextVar("the caller of the HTTP request")


class _CallStream:
    """The response to one call. It is the `DispatchContext` through which the SDK sends the call's notifications."""

    can_send_request = False

    def __init__(self, request: Request, call: types.JSONRPCRequest, send: Send) -> None:
        self.transport = TransportContext(kind="streamable-http", can_send_request=False)
        self.request_id, self.cancel_requested = call.id, anyio.Event()
        self.message_metadata = ServerMessageMetadata(request_context=request)
        self.progress_token = progress_token_from_params(call.params)
        self._send = send

    async def send_raw_request(self, method: str, params: object, opts: object = None) -> NoReturn:
        raise NoBackChannelError(method)

    async def notify(self, method: str, params: Mapping[str, Any] | None, opts: object = None) -> None:
        await self.send(types.JSONRPCNotification(jsonrpc="2.0", method=method, params=dict(params or {})))

    async def progress(self, progress: float, total: float | None = None, message: str | None = None) -> None:
        if (token := self.progress_token) is not None:
            params = types.ProgressNotificationParams(
                progress_token=token, progress=progress, total=total, message=message
            )
            await self.notify("notifications/progress", params.model_dump(by_alias=True, exclude_none=True))

    async def send(self, message: types.JSONRPCMessage) -> None:
        data = message.model_dump_json(by_alias=True, exclude_none=True)
        await self.write(f"event: message\ndata: {data}\n\n".encode())

    async def write(self, data: bytes, *, more: bool = True) -> None:
        await self._send({"type": "http.response.body", "body": data, "more_body": more})


class _McpEndpoint:
    """An ASGI application. The SDK's tasks inherit the caller from the task of the HTTP request."""

    def __init__(self, frontend: Frontend, handlers: McpHandlers, sessions: StreamableHTTPSessionManager) -> None:
        self._frontend, self._handlers, self._sessions = frontend, handlers, sessions
        self._server: Server[Any] = handlers.server
        self._cancels: dict[tuple[str, str, object], Callable[[], None]] = {}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        _http_caller.set(caller_of(request))
        app: ASGIApp = self._serve
        if HEADER in request.headers:
            body = await request.body()
            app = await self._respond(body)
            match _parse(body):
                case types.JSONRPCRequest(method="tools/call", params={"name": str(name)}):
                    if tool := await self._handlers.find(name):
                        respond = partial(self._respond, body)
                        app = await idempotent(self._frontend, request, tool.agent, respond, json_rpc=True)
                case _:
                    pass
        await app(scope, receive, send)

    async def _respond(self, body: bytes) -> ASGIApp:
        """The body is replayed only here, because a waiting repetition reads all input to notice a disconnect."""

        async def serve(scope: Scope, receive: Receive, send: Send) -> None:
            await self._serve(scope, replay_body(body, receive), send)

        return serve

    async def _serve(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        version = request.headers.get(MCP_PROTOCOL_VERSION_HEADER, types.DEFAULT_NEGOTIATED_VERSION)
        if version in HANDSHAKE_PROTOCOL_VERSIONS and _has_valid_headers(request):
            body = await request.body()
            match _parse(body):
                case types.JSONRPCRequest(method="tools/call") as call:
                    await self._call(request, call, version, send)
                    return
                case types.JSONRPCRequest(method="initialize"):
                    send = _with_session_id(send)
                case types.JSONRPCNotification(method="notifications/cancelled", params=params) if params:
                    self._cancel(request, params.get("requestId"))
                case _:
                    pass
            receive = replay_body(body, receive)
        await self._sessions.handle_request(scope, receive, send)

    def _cancel(self, request: Request, request_id: object) -> None:
        """Programs that share a key use the same request ids. Only the session id tells them apart."""
        is_valid = request.headers.get(MCP_SESSION_ID_HEADER) and isinstance(request_id, int | str)
        if is_valid and (cancel := self._cancels.get(_key(request, request_id))):
            cancel()

    async def _call(self, request: Request, call: types.JSONRPCRequest, version: str, send: Send) -> None:
        stream, key = _CallStream(request, call, send), _key(request, call.id)
        await send({"type": "http.response.start", "status": 200, "headers": list(STREAM_HEADERS)})
        async with until_disconnected(request.scope, request.receive) as self._cancels[key]:
            try:
                with Keepalive(lambda: stream.write(WAITING)):
                    await stream.send(await self._reply(stream, call, version))
            finally:
                self._cancels.pop(key, None)
        await stream.write(b"", more=False)

    async def _reply(self, stream: _CallStream, call: types.JSONRPCRequest, version: str) -> types.JSONRPCMessage:
        connection = Connection.from_envelope(version, None, None)
        try:
            result = await serve_one(
                self._server, stream, call.method, call.params, connection=connection, lifespan_state={}
            )
        except Exception as error:
            return types.JSONRPCError(jsonrpc="2.0", id=call.id, error=modern_error_data(error))
        return types.JSONRPCResponse(jsonrpc="2.0", id=call.id, result=result)


def _has_valid_headers(request: Request) -> bool:
    """The SDK's transport reports what is wrong with any other request."""
    is_json = request.headers.get("content-type", "").partition(";")[0].strip() == "application/json"
    return request.method == "POST" and is_json and all(check_accept_headers(request))


def _parse(body: bytes) -> types.JSONRPCMessage | None:
    with suppress(ValidationError):
        return types.jsonrpc_message_adapter.validate_json(body, by_name=False)


def _key(request: Request, request_id: object) -> tuple[str, str, object]:
    return caller_of(request).owner, request.headers.get(MCP_SESSION_ID_HEADER, ""), request_id


def _with_session_id(send: Send) -> Send:
    """Give the client a random id, which it repeats in each request. The id is not stored, and never expires."""

    async def send_with_id(message: Message) -> None:
        if message["type"] == "http.response.start":
            MutableHeaders(scope=message)[MCP_SESSION_ID_HEADER] = secrets.token_hex(16)
        await send(message)

    return send_with_id


@asynccontextmanager
async def mcp_routes(frontend: Frontend) -> AsyncGenerator[Sequence[BaseRoute]]:
    """Without security settings, the SDK leaves ``Host`` and ``Origin`` to our own check."""
    names = ToolNames(frontend.ctx, frontend.store)
    handlers = McpHandlers(frontend.catalog, names, frontend.calls, _http_caller.get)
    sessions = StreamableHTTPSessionManager(handlers.server, stateless=True)
    endpoint = _McpEndpoint(frontend, handlers, sessions)
    failure: Exception | None = None
    async with sessions.run():
        try:
            yield [Route("/mcp", endpoint)]
        except Exception as error:  # The SDK's task group would wrap the error in an `ExceptionGroup`.
            failure = error
        finally:
            await handlers.aclose()
    if failure is not None:
        raise failure
