"""A response notices that its client has left, although no task waits for the disconnect of a silent client."""

import asyncio
from contextlib import asynccontextmanager
from urllib.parse import urlsplit

import pytest
from starlette.requests import Request

from agentbus._web import WebServer
from agentbus.gateways._responses import until_disconnected

SMALL = b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n{}"


class Endless:
    """An application that reads the body, and then works until its client leaves."""

    def __init__(self, *, starts_late=False):
        self.starts_late = starts_late
        self.has_started = asyncio.Event()
        self.has_read = asyncio.Event()
        self.has_ended = asyncio.Event()
        self.new_tasks = None

    async def __call__(self, scope, receive, send):
        self.has_started.set()
        await Request(scope, receive).body()
        self.has_read.set()
        if self.starts_late:
            assert (await receive())["type"] == "http.disconnect"
        before = asyncio.all_tasks()
        async with until_disconnected(scope, receive):
            self.new_tasks = asyncio.all_tasks() - before
            await asyncio.Event().wait()
        self.has_ended.set()


@asynccontextmanager
async def client_that_leaves(app, request):
    async with WebServer(app) as server, asyncio.timeout(30):
        _, writer = await asyncio.open_connection("127.0.0.1", urlsplit(server.url).port)
        head, separator, rest = request.partition(b"\r\n\r\n")
        writer.write(head + separator)
        await app.has_started.wait()  # The server pauses reading only if the rest arrives during `receive`.
        writer.write(rest)
        await app.has_read.wait()
        yield writer
        writer.close()
        await app.has_ended.wait()


async def test_silent_client_costs_no_task():
    app = Endless()
    async with client_that_leaves(app, SMALL):
        assert app.new_tasks == set()


async def test_disconnect_before_the_block_ends_the_block():
    app = Endless(starts_late=True)
    async with client_that_leaves(app, SMALL):
        assert app.new_tasks is None


@pytest.mark.parametrize(("first", "later"), [(SMALL * 2, b""), (SMALL, SMALL)], ids=["together", "later"])
async def test_disconnect_is_noticed_behind_a_pipelined_request(first, later):
    app = Endless()
    async with client_that_leaves(app, first) as writer:
        writer.write(later)
        assert not app.has_ended.is_set()


async def test_disconnect_is_noticed_after_a_large_body():
    app = Endless()
    request = b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 70000\r\n\r\n" + b" " * 70_000
    async with client_that_leaves(app, request):
        assert not app.has_ended.is_set()
