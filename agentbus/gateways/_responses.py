"""Responses that wait for an agent: they stop when the client leaves, and they keep a silent stream open."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from contextlib import aclosing, asynccontextmanager
from typing import Any

from starlette.datastructures import Headers
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Message, Receive, Scope, Send

from .._web import error_response
from ..errors import AgentBusError, said

KEEPALIVE_S = 15.0
"""Many clients and proxies give up after 60 s of silence."""
WAITING = b": waiting\n\n"
STREAM_HEADERS = [
    (b"content-type", b"text/event-stream"),
    (b"cache-control", b"no-store"),
    (b"x-accel-buffering", b"no"),
]


def failure_response(error: AgentBusError) -> Response:
    """OpenAI's clients repeat a request after any status from 500 up, unless ``x-should-retry`` forbids that."""
    headers = {"x-should-retry": "true" if error.retryable else "false"}
    return error_response(error.code, said(error), headers, type(error).__name__)


def event(data: object) -> bytes:
    return f"data: {json.dumps(data, ensure_ascii=False, separators=(',', ':'))}\n\n".encode()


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

    def __init__(self, send: Callable[[], Awaitable[object]]) -> None:
        self._send, self._now = send, asyncio.get_running_loop().time

    def __enter__(self) -> Keepalive:
        self.touch()
        self._task = asyncio.create_task(self._run(), name="keepalive")
        return self

    def __exit__(self, *_: object) -> None:
        self._task.cancel()
        del self._task  # The cancelled task refers to this object, which would make a cycle.

    def touch(self) -> None:
        self._due_at = self._now() + KEEPALIVE_S

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(self._due_at - self._now())
            if self._now() >= self._due_at:
                self.touch()
                await self._send()


@asynccontextmanager
async def until_disconnected(receive: Receive) -> AsyncGenerator[Callable[[], None], None]:
    """Cancel the block quietly when the client disconnects, or when the yielded function is called.

    The request's body must have been read.
    """

    def cancel() -> None:
        if not limit.expired():
            limit.reschedule(0)

    async def watch() -> None:
        while (await receive())["type"] != "http.disconnect":
            pass
        cancel()

    limit, watcher = asyncio.timeout(None), asyncio.create_task(watch(), name="disconnect")
    try:
        async with limit:
            yield cancel
    except TimeoutError:
        if not limit.expired():
            raise
    finally:
        watcher.cancel()


async def while_connected(request: Request, work: Coroutine[Any, Any, Response]) -> Response:
    """Return the response of `work`, which is cancelled if the client leaves."""
    async with until_disconnected(request.receive):
        return await work
    return Response(status_code=499)


class EventStream(Response):
    """Server-sent events. The status is sent with the first event, so that an early error has its own status.

    Args:
        events: The encoded events. The generator is closed when the client leaves.
        error_prefix: The lines before the data of the event that reports a later error.
    """

    def __init__(self, events: AsyncGenerator[bytes, None], error_prefix: bytes = b"") -> None:
        super().__init__()
        self._events, self._error_prefix = events, error_prefix
        self._started = False

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def write(data: bytes, more: bool = True) -> None:
            if not self._started:
                self._started = True
                await send({"type": "http.response.start", "status": 200, "headers": STREAM_HEADERS})
            await send({"type": "http.response.body", "body": data, "more_body": more})

        async with until_disconnected(receive), aclosing(self._events):
            try:
                with Keepalive(lambda: write(WAITING)) as keepalive:
                    async for data in self._events:
                        keepalive.touch()
                        await write(data)
            except AgentBusError as error:
                if not self._started:
                    raise
                await write(b"%sdata: %s\n\n" % (self._error_prefix, failure_response(error).body))
            await write(b"", more=False)
