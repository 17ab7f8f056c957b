"""The shared HTTP server: its checks of requests, and its limits for clients that stall.

These tests check a guarantee of SECURITY.md: a gateway refuses requests from other websites, and limits the resources
that a client can use.
"""

import asyncio
import gc
import json
import weakref
from contextlib import asynccontextmanager, suppress

import httpx2
import pytest
from starlette.responses import Response, StreamingResponse
from starlette.routing import Route

from agentbus._web import WebServer, web_app
from agentbus.errors import ConfigurationError
from harness.waiting import until


async def size(request):
    return Response(str(len(await request.body())))


@asynccontextmanager
async def serving(*routes, public_url=None, **options):
    app = web_app([Route("/agents/size", size, methods=["POST"]), *routes], public_url=public_url)
    async with WebServer(app, **options) as server, httpx2.AsyncClient(base_url=server.url, verify=False) as client:
        client.timeout = 60
        yield client


@asynccontextmanager
async def connected(client, data):
    reader, writer = await asyncio.open_connection("127.0.0.1", client.base_url.port)
    writer.write(data)
    try:
        yield reader
    finally:
        writer.transport.abort()


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Host": "other.example"}, 421),
        ({"Host": "[broken"}, 421),
        ({"Origin": "https://other.example"}, 403),
        ({"Origin": "http://localhost:1"}, 403),
        ({"Origin": "null"}, 403),
    ],
)
async def test_foreign_host_or_origin_is_refused_on_every_path(headers, status):
    async with serving() as client:
        for path in ("/agents/size", "/unknown"):
            response = await client.post(path, headers=headers)
            assert response.status_code == status
            assert "--public-url" in response.json()["error"]["message"]


async def test_proxy_may_keep_or_remove_the_path_prefix():
    headers = {"Host": "bus.example", "Origin": "https://bus.example"}
    async with serving(public_url="https://bus.example/agents/") as client:
        for path in ("/agents/size", "/agents/agents/size"):
            assert (await client.post(path, headers=headers, content=b"abc")).text == "3"


async def test_closed_connection_is_freed_without_the_garbage_collector():
    """`short_pauses` freezes live objects, so a cycle in each connection would make a server grow."""
    connections = []

    async def remember(request):
        connections.append(weakref.ref(request.state.abort.__self__))
        return Response("ok")

    gc.disable()
    try:
        async with serving(Route("/remember", remember)) as client:
            assert (await client.get("/remember", headers={"Connection": "close"})).text == "ok"
            await until(lambda: connections[0]() is None)
    finally:
        gc.enable()


async def test_body_is_limited_in_size_and_depth():
    async def chunks():
        for _ in range(5):
            yield bytes(1 << 20)

    async with serving() as client:
        assert (await client.post("/agents/size", content=bytes(5 << 20))).status_code == 413
        assert (await client.post("/agents/size", content=chunks())).status_code == 413
        assert (await client.post("/agents/size", content="[" * 10_000 + "]" * 10_000)).status_code == 400
        assert (await client.post("/agents/size", content=json.dumps(["\\", '"' + "[" * 999]))).status_code == 200


@pytest.mark.parametrize(
    "data", [b"", b"POST /agents/si", b"POST /agents/size HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nab"]
)
async def test_client_that_never_finishes_its_request_is_disconnected(data):
    async with serving(patience_s=0.05) as client, connected(client, data) as reader:
        received = b""
        with suppress(ConnectionError):
            received = await reader.read()
        assert received == b""


async def test_client_that_never_reads_is_disconnected():
    ended = asyncio.Event()

    async def endless(scope, receive, send):
        async def chunks():
            while True:
                yield bytes(1 << 16)
                await asyncio.sleep(0)

        await StreamingResponse(chunks())(scope, receive, send)
        ended.set()

    async def route(request):
        return endless

    request = b"GET /endless HTTP/1.1\r\nHost: localhost\r\n\r\n"
    async with serving(Route("/endless", route), patience_s=0.5) as client, connected(client, request):
        assert await ended.wait()


async def test_connections_above_the_limit_receive_503():
    request = b"POST /agents/size HTTP/1.1\r\nHost: localhost\r\n\r\n"
    async with serving(max_connections=1) as client, connected(client, request) as reader:
        assert b"200" in await reader.readline()
        assert (await client.post("/agents/size")).status_code == 503


async def test_bad_settings_name_the_remedy(tmp_path):
    async with serving() as client:
        with pytest.raises(ConfigurationError, match="Choose another port"):
            await WebServer(web_app([]), port=client.base_url.port).start()
    with pytest.raises(ConfigurationError, match="--tls-cert"):
        WebServer(web_app([]), tls_cert=tmp_path / "missing.pem")
    with pytest.raises(ConfigurationError, match="--public-url"):
        web_app([], public_url="bus.example")
