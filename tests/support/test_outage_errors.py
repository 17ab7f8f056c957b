"""The errors that real clients raise. ``make databases`` covers the clients that need a server or a large package."""

import asyncio
import socket
import sqlite3
import urllib.request
from contextlib import closing

import aiohttp
import httpx
import pytest
import requests
import sqlalchemy

from agentbus._support._repeatable_errors import never_began
from harness.nats_server import free_port
from tests.support.failure_kinds import BUG, OUTAGE, raises_kind, raises_mistake


async def get_with_httpx(url, timeout_s=30.0):
    async with httpx.AsyncClient(timeout=timeout_s, trust_env=False) as client:
        (await client.get(url)).raise_for_status()


async def get_with_aiohttp(url, timeout_s=30.0):
    async with aiohttp.request("GET", url, timeout=aiohttp.ClientTimeout(timeout_s), raise_for_status=True) as response:
        await response.read()


async def get_with_requests(url):
    (await asyncio.to_thread(requests.get, url)).raise_for_status()


async def get_with_urllib(url):
    with await asyncio.to_thread(urllib.request.urlopen, url) as response:
        await asyncio.to_thread(response.read)


CLIENTS = pytest.mark.parametrize("get", [get_with_httpx, get_with_aiohttp])


@CLIENTS
@pytest.mark.parametrize(
    ("response", "kind"),
    [
        (b"", OUTAGE),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf", OUTAGE),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n9\r\nhalf", OUTAGE),
        (b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n", BUG),
    ],
    ids=["disconnected", "truncated", "truncated chunk", "not found"],
)
async def test_http_responses(get, response, kind):
    async def serve(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(response)
        writer.close()

    port = free_port()
    async with await asyncio.start_server(serve, "127.0.0.1", port):
        with raises_kind(kind):
            await get(f"http://127.0.0.1:{port}")


@pytest.mark.parametrize("get", [get_with_requests, get_with_urllib])
@pytest.mark.parametrize("rest", [b"Content-Length: 9\r\n\r\nhalf", b"Transfer-Encoding: chunked\r\n\r\n9\r\nhalf"])
async def test_truncated_body_of_a_blocking_client_is_an_outage(get, rest, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    await test_http_responses(get, b"HTTP/1.1 200 OK\r\n" + rest, OUTAGE)


@CLIENTS
async def test_http_server_that_hangs_or_is_down_is_an_outage(get):
    port = free_port()
    with socket.create_server(("127.0.0.1", port)), raises_kind(OUTAGE):
        await get(f"http://127.0.0.1:{port}", 0.01)
    with raises_kind(OUTAGE):
        await get(f"http://127.0.0.1:{port}")
    with raises_kind(BUG):
        await get(f"htp://127.0.0.1:{port}")


@pytest.mark.parametrize("get", [get_with_httpx, get_with_aiohttp, get_with_requests, get_with_urllib])
async def test_only_a_failed_connection_proves_that_a_call_never_began(get, monkeypatch):
    async def disconnect(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.close()

    async def error():
        return (await asyncio.gather(get(f"http://127.0.0.1:{port}"), return_exceptions=True))[0]

    monkeypatch.setenv("no_proxy", "*")
    port = free_port()
    assert never_began(await error())
    async with await asyncio.start_server(disconnect, "127.0.0.1", port):
        assert not never_began(await error())


@pytest.mark.parametrize("get", [requests.get, urllib.request.urlopen])
def test_refused_connection_of_a_blocking_client_is_an_outage(get, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    with raises_kind(OUTAGE):
        get(f"http://127.0.0.1:{free_port()}")


def test_host_whose_addresses_all_fail_is_an_outage(monkeypatch):
    addresses = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", free_port())) for _ in range(2)]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: addresses)
    with raises_kind(OUTAGE, "Multiple exceptions"):
        asyncio.run(asyncio.open_connection("localhost", 0))


def test_sqlite_lock_is_an_outage_and_wrong_sql_is_a_bug(tmp_path):
    path = tmp_path / "shop.db"
    engine = sqlalchemy.create_engine(f"sqlite:///{path}?timeout=0", poolclass=sqlalchemy.NullPool)
    with (
        closing(sqlite3.connect(path)) as holder,
        closing(sqlite3.connect(path, timeout=0)) as plain,
        engine.connect() as wrapped,
    ):
        holder.execute("BEGIN IMMEDIATE")
        for execute in (plain.execute, wrapped.exec_driver_sql):
            with raises_kind(OUTAGE):
                execute("CREATE TABLE orders (id)")
            for sql in ("SELEC 1", "SELECT * FROM [database is locked]"):
                with raises_mistake():
                    execute(sql)
