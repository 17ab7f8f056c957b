"""``agentbus server --websocket``: web pages reach the server, in a realm over TLS."""

from __future__ import annotations

import asyncio
import json
import signal
import socket
import ssl
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from agentbus.security.realm._operator_folder import RealmFolder
from tests.cli.commands import agentbus, end, line, running


async def opened(url: str, origin: str, tls: ssl.SSLContext | None = None) -> tuple[int, bytes]:
    """Opens a websocket as the browser does for a page of that origin: the status, and what the server says first."""
    where = urlsplit(url)
    reader, writer = await asyncio.open_connection(where.hostname, where.port, ssl=tls)
    words = f"Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\nOrigin: {origin}"
    writer.write(
        f"GET / HTTP/1.1\r\nHost: {where.netloc}\r\nSec-WebSocket-Key: {'A' * 22}==\r\n{words}\r\n\r\n".encode()
    )
    status = int((await reader.readline()).split()[1])
    if status == 101:
        await reader.readuntil(b"\r\n\r\n")
    told = await reader.readuntil(b"\r\n") if status == 101 else b""
    writer.close()
    return status, told


async def test_pages_of_any_origin_may_connect(tmp_path: Path) -> None:
    words = ("server", "--port", "0", "--websocket", "0", "--data", str(tmp_path / "data"), "--json")
    async with running(*words) as process:
        told = json.loads(await line(process.stdout))
        assert told["websocket"].startswith("ws://127.0.0.1:")
        for origin in ("http://localhost:3000", "https://shop.example", "null"):
            status, said = await opened(told["websocket"], origin)
            assert status == 101
            assert b"INFO {" in said
            assert b'"auth_required":true' in said
        port = told["websocket"].rpartition(":")[2]
        taken = await agentbus("server", "--port", "0", "--websocket", port, "--data", str(tmp_path / "other"))
        assert taken.status == 1
        assert f"can't listen on port {port} for the websocket (Address already in use): stop" in taken.err
        await end(process, signal.SIGTERM)


async def test_only_pages_of_the_named_origins_may_connect(tmp_path: Path) -> None:
    origins = ("--origin", "http://localhost:3000", "--origin", "http://localhost:5173")
    words = ("server", "--port", "0", "--websocket", "0", *origins, "--data", str(tmp_path / "data"), "--json")
    async with running(*words) as process:
        url = json.loads(await line(process.stdout))["websocket"]
        found = [(await opened(url, origin))[0] for origin in (*origins[1::2], "http://evil.example", "null")]
        assert found == [101, 101, 403, 403]
        await end(process, signal.SIGTERM)


@pytest.mark.slow
async def test_a_realms_websocket_has_the_realms_certificate(tmp_path: Path) -> None:
    words = ("server", "--secure", "--port", "0", "--websocket", "0", "--data", str(tmp_path / "data"), "--json")
    async with running(*words) as process:
        url = json.loads(await line(process.stdout))["websocket"]
        assert url.startswith("wss://127.0.0.1:")
        authority = ssl.create_default_context(cadata=RealmFolder(tmp_path / "data" / "realm").public.ca)
        status, said = await opened(url, "https://shop.example", authority)
        assert (status, b'"auth_required":true' in said) == (101, True)
        await end(process, signal.SIGTERM)


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (("--origin", "http://localhost:3000"), "--origin is for a websocket: add --websocket PORT"),
        (("--websocket", "0", "--origin", "localhost:3000"), "is not the origin of a web page: write it as https://"),
        (("--websocket", "0", "--origin", "https://a.example/page"), "is not the origin of a web page"),
    ],
)
async def test_wrong_words_are_refused(tmp_path: Path, words: tuple[str, ...], error: str) -> None:
    ended = await agentbus("server", *words, "--data", str(tmp_path / "data"))
    assert ended.status != 0
    assert error in ended.err


async def test_the_configuration_says_it(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:  # by the server that runs already, say
        port = str(taken.getsockname()[1])
        shown = await agentbus("server", "--websocket", port, "--config-only", "--data", str(tmp_path / "data"))
    assert f'websocket: {{"host": "127.0.0.1", "port": {port}, "compression": true, "no_tls": true}}' in shown.out
