"""Responses that wait for an agent: they stop when the client leaves, and they keep a silent connection open."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from contextlib import aclosing, asynccontextmanager, suppress
from typing import Any

from starlette.datastructures import Headers
from starlette.responses import Response
from starlette.types import Message, Receive, Scope, Send

from .._concurrency._tasks import cancel, spawn
from .._web import PUBLIC_URL
from ..errors import AgentBusError
from ._endings import Ending

KEEPALIVE_S = 15.0
"""Many clients and proxies give up after 60 s of silence."""
READ_TIMEOUT_S = 300.0
"""Seconds that a client without a proxy is assumed to wait for a status. This is the limit of Node.js."""
READ_TIMEOUT_HEADER = "agentbus-read-timeout"
SILENT_SHARE = 0.8
"""The share of a read timeout after which the keep-alive starts."""
_PROXY_HEADERS = {b"forwarded", b"via", b"x-forwarded-for", b"x-forwarded-host", b"x-forwarded-proto", b"x-real-ip"}
WAITING = b": waiting\n\n"
_UNBUFFERED = [(b"cache-control", b"no-store"), (b"x-accel-buffering", b"no")]
STREAM_HEADERS = [(b"content-type", b"text/event-stream"), *_UNBUFFERED]
SLOW_HEADERS = [(b"content-type", b"application/json"), (b"agentbus-status", b"in-body"), *_UNBUFFERED]


def event(data: object) -> bytes:
    return f"data: {json.dumps(data, ensure_ascii=False, separators=(',', ':'))}\n\n".encode()


def error_event(ending: Ending) -> bytes:
    return event({"error": ending.http_error})


def escape_line_breaks(send: Send) -> Send:
    """Escape Unicode's line breaks in the JSON of server-sent events, because some clients split lines at them."""
    is_stream = False

    async def send_escaped(message: Message) -> None:
        nonlocal is_stream
        if message["type"] == "http.response.start":
            is_stream = Headers(scope=message).get("content-type", "").startswith("text/event-stream")
        elif is_stream and not message.get("body", b"").isascii():
            for character in "\x85\u2028\u2029":
                message["body"] = message["body"].replace(character.encode(), b"\\u%04x" % ord(character))
        await send(message)

    return send_escaped


class Keepalive:
    """While its block runs, calls `send` after each `KEEPALIVE_S` without a call of `touch`."""

    def __init__(self, send: Callable[[], Coroutine[Any, Any, object]]) -> None:
        self._send, self._loop = send, asyncio.get_running_loop()
        self._sending: asyncio.Future[object] | None = None

    def __enter__(self) -> Keepalive:
        self.touch()
        self._timer = self._loop.call_at(self._due_at, self._check)
        return self

    def __exit__(self, *_: object) -> None:
        cancel(self._timer, self._sending)

    def touch(self) -> None:
        self._due_at = self._loop.time() + KEEPALIVE_S

    def _check(self) -> None:
        if self._loop.time() >= self._due_at:
            self.touch()
            if self._sending is None or self._sending.done():
                self._sending = spawn(self._send(), "keepalive")
        self._timer = self._loop.call_at(self._due_at, self._check)


@asynccontextmanager
async def until_disconnected(scope: Scope, receive: Receive) -> AsyncGenerator[Callable[[], None]]:
    """Cancel the block quietly when the client disconnects, or when the yielded function is called.

    The request's body must have been read. Most clients stay, so the task that awaits the disconnect starts only when
    the server reports that something has happened on the connection.
    """
    limit = asyncio.timeout(None)
    watcher: asyncio.Task[None] | None = None

    def interrupt() -> None:
        if not limit.expired():
            limit.reschedule(0)

    async def watch() -> None:
        while (await receive())["type"] != "http.disconnect":
            pass
        interrupt()

    def start_watching() -> None:
        nonlocal watcher
        watcher = spawn(watch(), "disconnect")

    withdraw = scope["state"]["when_receivable"](start_watching)
    try:
        async with limit:
            yield interrupt
    except TimeoutError:
        if not limit.expired():
            raise
    finally:
        withdraw()
        cancel(watcher)


class _Body:
    """Sends the headers with the first bytes, so that an early error can still have its own status."""

    def __init__(self, send: Send, headers: list[tuple[bytes, bytes]]) -> None:
        self._send, self._headers = send, headers
        self.started = False

    async def write(self, data: bytes, more: bool = True) -> None:
        if not self.started:
            self.started = True
            await self._send({"type": "http.response.start", "status": 200, "headers": list(self._headers)})
        await self._send({"type": "http.response.body", "body": data, "more_body": more})


async def while_connected(scope: Scope, receive: Receive, work: Callable[[], Awaitable[Response]]) -> Response:
    """Return the response of `work`, which is cancelled if the client leaves."""
    async with until_disconnected(scope, receive):
        return await work()
    return Response(status_code=499)


def read_timeout_s(scope: Scope) -> float:
    """Return how long the client and its proxies wait for a response to start, or 0 if a proxy's limit is unknown."""
    headers = Headers(scope=scope)
    has_proxy_header = any(name in _PROXY_HEADERS for name, _ in scope["headers"])
    is_proxied = scope[PUBLIC_URL] or scope["http_version"] == "1.0" or has_proxy_header
    if is_proxied and not _seconds(headers, READ_TIMEOUT_HEADER):
        return 0.0
    return min(announced_timeouts_s(headers), default=READ_TIMEOUT_S)


def announced_timeouts_s(headers: Headers) -> list[float]:
    """Return the read timeouts that a request names. OpenAI's Python client sends the second header."""
    return _seconds(headers, READ_TIMEOUT_HEADER) + _seconds(headers, "x-stainless-read-timeout")


def _seconds(headers: Headers, name: str) -> list[float]:
    found: list[float] = []
    for value in headers.getlist(name):
        with suppress(ValueError):
            found.append(max(0.0, float(value)))
    return found


class SlowResponse:
    """A JSON response that may take long. The work is cancelled if the client leaves.

    A proxy ends a silent request, and the client then repeats it. JSON may start with white space, so we send a line
    break after each `KEEPALIVE_S`. That sends status 200, so we start the line breaks as late as we can. A later
    error is written to the body, and the connection is then aborted, so that the error cannot pass for a result.
    """

    def __init__(self, work: Callable[[], Awaitable[Response]]) -> None:
        self._work = work

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        body = _Body(send, SLOW_HEADERS)
        now = asyncio.get_running_loop().time
        began_s = now()

        async def keep_alive() -> None:
            if now() - began_s > SILENT_SHARE * read_timeout_s(scope) - KEEPALIVE_S:
                await body.write(b"\n")

        with Keepalive(keep_alive):
            response = await while_connected(scope, receive, self._work)
        if not body.started:
            await response(scope, receive, send)
        elif response.status_code == 200:
            await body.write(bytes(response.body), more=False)
        else:
            await body.write(bytes(response.body))
            scope["state"]["abort"]()


class EventStream:
    """Server-sent events.

    Args:
        events: The encoded events. The generator is closed when the client leaves.
        ending: Returns the request's ending for an error of the generator.
        report: Encodes the event that reports an error after the first event.
    """

    def __init__(
        self,
        events: AsyncGenerator[bytes],
        ending: Callable[[AgentBusError], Ending],
        report: Callable[[Ending], bytes] = error_event,
    ) -> None:
        self._events, self._ending, self._report = events, ending, report

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        body = _Body(send, STREAM_HEADERS)
        async with until_disconnected(scope, receive), aclosing(self._events):
            try:
                with Keepalive(lambda: body.write(WAITING)) as keepalive:
                    async for data in self._events:
                        keepalive.touch()
                        await body.write(data)
            except AgentBusError as error:
                ending = self._ending(error)
                if not body.started:
                    await ending.http_response()(scope, receive, send)
                    return
                await body.write(self._report(ending))
            await body.write(b"", more=False)
