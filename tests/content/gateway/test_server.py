"""The gateway over HTTP."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from importlib import import_module
from io import BytesIO
from pathlib import Path
from typing import Any

import pytest
import uvloop
from aiohttp import ClientPayloadError, ClientSession
from multidict import CIMultiDictProxy

from agentbus.content._car import read_car
from agentbus.content._cid import Cid
from agentbus.content._dag_pb import DagLink
from agentbus.content._file_dag import FileBuilder, Write
from agentbus.content.gateway import Gateway, serve
from agentbus.content.store import BlockStore
from agentbus.errors import ConfigurationError

from .shelf import add, file, folder, open_store, piece, raw

HELLO = raw(b"hello")


class Client:
    """Asks one gateway, and keeps the headers of its last answer."""

    def __init__(self, session: ClientSession, store: BlockStore, url: str) -> None:
        self.session, self.store, self.url = session, store, url
        self.headers: CIMultiDictProxy[str]

    async def ask(self, target: str, method: str = "GET", **headers: str) -> tuple[int, bytes]:
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        async with self.session.request(method, f"{self.url}{target}", headers=named) as response:
            self.headers = response.headers
            return response.status, await response.read()


@asynccontextmanager
async def running(folder: Path, **options: Any) -> AsyncIterator[Client]:
    store = open_store(folder)
    try:
        async with Gateway(store, port=0, **options) as gateway, ClientSession() as session:
            yield Client(session, store, gateway.url)
    finally:
        store.close()


@pytest.fixture
async def client(tmp_path: Path) -> AsyncIterator[Client]:
    async with running(tmp_path) as made:
        yield made


def large(write: Write) -> DagLink:
    """A file of 24 MiB: more than the buffers of a connection hold."""
    builder = FileBuilder(write)
    for place in range(24):
        builder.add(bytes([place]) * (1 << 20))
    return builder.finish()


async def test_a_block_comes_with_the_headers_that_caches_need(client: Client) -> None:
    add(client.store, piece(b"hello"))
    assert await client.ask(f"/ipfs/{HELLO}?format=raw") == (200, b"hello")
    expected = {
        "Content-Type": "application/vnd.ipld.raw",
        "Content-Length": "5",
        "Content-Disposition": f'attachment; filename="{HELLO}.bin"',
        "Cache-Control": "public, max-age=29030400, immutable",
        "Etag": f'"{HELLO}.raw"',
        "X-Content-Type-Options": "nosniff",
        "Access-Control-Allow-Origin": "*",
    }
    assert {name: client.headers.get(name) for name in expected} == expected
    assert await client.ask(f"/ipfs/{HELLO}?format=raw", "HEAD") == (200, b"")
    assert {name: client.headers.get(name) for name in expected} == expected
    assert "Content-Location" not in client.headers
    assert await client.ask(f"/ipfs/{HELLO}", Accept="application/vnd.ipld.raw") == (200, b"hello")
    assert client.headers["Content-Location"] == f"/ipfs/{HELLO}?format=raw"


async def test_a_name_for_the_file_can_be_chosen(client: Client) -> None:
    add(client.store, piece(b"hello"))
    await client.ask(f'/ipfs/{HELLO}?format=raw&filename=%C3%A4"%0D%0Ab.txt')
    assert client.headers["Content-Disposition"] == (
        "attachment; filename=\"____b.txt\"; filename*=UTF-8''%C3%A4%22%0D%0Ab.txt"
    )


async def test_a_car_has_all_blocks_of_a_folder(client: Client) -> None:
    root = add(client.store, folder(a=piece(b"hello"), b=piece(b"hello"), large=large))
    status, body = await client.ask(f"/ipfs/{root}?format=car")
    roots, blocks = read_car(BytesIO(body))
    assert (status, list(roots)) == (200, [root])
    assert [cid for cid, _ in blocks][:2] == [root, HELLO]
    assert 24 << 20 < len(body) < 25 << 20
    assert client.headers["Content-Type"] == "application/vnd.ipld.car; version=1; order=dfs; dups=n"
    assert client.headers["Content-Disposition"] == f'attachment; filename="{root}.car"'
    assert await client.ask(f"/ipfs/{root}?format=car", "HEAD") == (200, b"")
    status, body = await client.ask(f"/ipfs/{root}/b", Accept="application/vnd.ipld.car;dups=y")
    assert [data for _, data in read_car(BytesIO(body))[1]][1:] == [b"hello"]
    assert client.headers["Content-Type"].endswith("dups=y")


async def test_each_form_of_an_answer_has_its_own_etag(client: Client) -> None:
    root = add(client.store, folder(a=file(b"hello", b"world")))
    forms = ["format=raw", "format=car", "format=car&dag-scope=block", "format=car&dag-scope=entity"]
    forms += ["format=car&entity-bytes=0:1", "format=car&entity-bytes=0:2", "format=car&car-dups=y"]
    etags = set[str]()
    for form in forms:
        await client.ask(f"/ipfs/{root}?{form}")
        etags.add(etag := client.headers["Etag"])
        assert await client.ask(f"/ipfs/{root}?{form}", If_None_Match=f'"other", W/{etag}') == (304, b"")
        assert client.headers["Etag"] == etag
    assert len(etags) == len(forms)
    assert (await client.ask(f"/ipfs/{root}?format=raw", If_None_Match='"other"'))[0] == 200


async def test_the_probe_is_answered(client: Client) -> None:
    assert await client.ask("/ipfs/bafkqaaa?format=raw") == (200, b"")
    assert await client.ask("/ipfs/bafkqaaa?format=raw", "HEAD") == (200, b"")
    status, car = await client.ask("/ipfs/bafkqaaa", Accept="application/vnd.ipld.car")
    assert (status, len(car), car[0]) == (200, 26, 25)


async def test_what_is_not_public_is_not_there(client: Client) -> None:
    add(client.store, piece(b"hello"), public=False)
    for form in ("raw", "car"):
        status, body = await client.ask(f"/ipfs/{HELLO}?format={form}")
        assert (status, body) == (
            404,
            f"no public content {HELLO} is available here. Its owner can add it with public=True\n".encode(),
        )
        assert client.headers["Cache-Control"] == "no-store"
        assert (await client.ask(f"/ipfs/{HELLO}?format={form}", If_None_Match="*"))[0] == 404
    assert await client.ask(f"/ipfs/{HELLO}?format=raw", Cache_Control="only-if-cached") == (412, b"")


async def test_a_wrong_request_gets_an_error_in_text(client: Client) -> None:
    status, body = await client.ask("/")
    assert (status, body[:19]) == (404, b"nothing is at '/'. ")
    assert client.headers["Content-Type"] == "text/plain; charset=utf-8"
    assert (await client.ask(f"/ipfs/{HELLO}"))[0] == 400
    assert (await client.ask(f"/ipfs/{HELLO}?format=raw", Service_Worker="script"))[0] == 400
    assert (await client.ask(f"/ipfs/{HELLO}?format=raw", "POST"))[0] == 405
    assert client.headers["Allow"] == "GET, HEAD, OPTIONS"


async def test_a_web_page_may_ask(client: Client) -> None:
    assert await client.ask("/ipfs/x", "OPTIONS", Origin="http://x.org", Access_Control_Request_Method="GET") == (
        204,
        b"",
    )
    assert client.headers["Access-Control-Allow-Methods"] == "GET, HEAD, OPTIONS"


async def test_an_answer_that_can_not_be_whole_is_cut_off(client: Client) -> None:
    add(client.store, piece(b"secret"), public=False)

    def build(write: Write) -> DagLink:
        return folder(a=large, b=lambda _: piece(b"secret")(lambda *_: None))(write)

    root = add(client.store, build)
    with pytest.raises((ClientPayloadError, ConnectionError)):
        await client.ask(f"/ipfs/{root}?format=car")


async def test_a_client_that_does_not_read_is_cut_off(tmp_path: Path) -> None:
    gateway = running(tmp_path, patience_s=0.2, max_connections=1)
    async with gateway as client, connected(client.url, get(add(client.store, large))) as silent:
        assert (await silent.readline()).startswith(b"HTTP/1.1 200")
        await served_again(client)
        assert await length(silent) < 24 << 20


async def test_a_client_that_leaves_makes_room_for_another(tmp_path: Path) -> None:
    async with running(tmp_path, max_connections=1) as client:
        async with connected(client.url, get(add(client.store, large))) as leaving:
            assert (await leaving.readline()).startswith(b"HTTP/1.1 200")
        await served_again(client)


async def served_again(client: Client) -> None:
    """Asks until the only connection that there may be is free."""
    add(client.store, piece(b"hello"))
    while (answer := await client.ask(f"/ipfs/{HELLO}?format=raw"))[0] == 503:
        pass
    assert answer == (200, b"hello")


def get(root: Cid) -> bytes:
    return f"GET /ipfs/{root}?format=car HTTP/1.1\r\nHost: x\r\n\r\n".encode()


@asynccontextmanager
async def connected(url: str, data: bytes) -> AsyncIterator[asyncio.StreamReader]:
    """A connection over which something was sent, and nothing is read unless you do."""
    host, _, port = url.removeprefix("http://").partition(":")
    reader, writer = await asyncio.open_connection(host, int(port), limit=1 << 10)
    writer.write(data)
    try:
        yield reader
    finally:
        writer.transport.abort()
        with suppress(ConnectionError):
            await writer.wait_closed()


async def length(reader: asyncio.StreamReader) -> int:
    """Bytes that come until a connection ends, in whatever way."""
    size = 0
    with suppress(ConnectionError):
        while part := await reader.read(1 << 20):
            size += len(part)
    return size


@pytest.mark.parametrize("sent", [b"", b"GET /ipfs/x HTTP/1.1\r\nHost:"])
async def test_a_request_has_to_come_in_time(tmp_path: Path, sent: bytes) -> None:
    async with running(tmp_path, patience_s=0.1) as client, connected(client.url, sent) as reader:
        assert await reader.read() == b""


async def test_a_full_gateway_says_so(tmp_path: Path) -> None:
    request = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
    async with running(tmp_path, max_connections=1) as client, connected(client.url, request) as reader:
        assert (await reader.readline()).startswith(b"HTTP/1.1 404")
        assert await client.ask("/") == (503, b"too many clients are connected. Try again in a few seconds\n")


def test_a_full_gateway_says_so_on_uvloop(tmp_path: Path) -> None:
    uvloop.run(test_a_full_gateway_says_so(tmp_path))


async def test_a_gateway_that_stops_ends_its_connections(tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        async with running(tmp_path) as client:
            request = get(add(client.store, large))
            reader = await stack.enter_async_context(connected(client.url, request))
            assert (await reader.readline()).startswith(b"HTTP/1.1 200")
        assert await length(reader) < 24 << 20


async def test_a_port_that_is_taken_is_an_error_with_a_remedy(client: Client) -> None:
    port = int(client.url.rpartition(":")[2])
    with pytest.raises(ConfigurationError, match=f"cannot listen on 127.0.0.1:{port} .*Choose another port"):
        await Gateway(client.store, port=port).start()


async def test_serve_runs_until_it_is_cancelled(client: Client) -> None:
    told: asyncio.Future[str] = asyncio.get_running_loop().create_future()
    serving = asyncio.create_task(serve(client.store, port=0, started=told.set_result))
    client.url = await told
    assert (await client.ask("/ipfs/bafkqaaa?format=raw"))[0] == 200
    serving.cancel()
    with pytest.raises(asyncio.CancelledError):
        await serving


def test_without_uvicorn_the_error_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "uvicorn", None)
    monkeypatch.delitem(sys.modules, "agentbus._web")
    monkeypatch.delitem(sys.modules, "agentbus.content.gateway._server")
    with pytest.raises(ConfigurationError, match=r'pip install "agentbus-network\[web\]"'):
        import_module("agentbus.content.gateway._server")
