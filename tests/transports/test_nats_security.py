"""Credentials and TLS: who is let in, what is said to whom, and that every failure ends in time.

These tests check a guarantee of SECURITY.md (T9): a server cannot make a node sign arbitrary data.
"""

from __future__ import annotations

import asyncio
import ssl
import time
from collections.abc import Callable
from pathlib import Path

import nkeys
import pytest
import structlog

from agentbus.errors import NotConnected, Unauthorized
from agentbus.security import KeyPair
from agentbus.transports.nats._transport import Endpoint, NatsTransport
from harness.nats_server import NatsServer
from tests.event_loops import LOOP_FACTORIES

from .conftest import Connect
from .nats_world import FakeBroker, Heard, certificates, run_on_loopback, until

Servers = Callable[..., NatsServer]


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return certificates(tmp_path_factory.mktemp("tls"))


def tls_block(authority: Path, more: str = "") -> str:
    return f'tls {{ cert_file: "{authority.as_posix()}/cert.pem", key_file: "{authority.as_posix()}/key.pem" {more} }}'


def trusting(authority: Path) -> ssl.SSLContext:
    return ssl.create_default_context(cafile=str(authority / "ca.pem"))


async def check_works(transport: NatsTransport) -> None:
    heard = Heard()
    transport.subscribe("a", heard)
    large = bytes(range(256)) * 3000
    transport.send("a", large)
    transport.send("a", b"x")
    await transport.flush()
    assert heard.bodies == [large, b"x"]


@pytest.mark.slow
@pytest.mark.parametrize("more", ["", ", handshake_first: true"], ids=["info-then-upgrade", "handshake-first"])
@pytest.mark.parametrize("loop", LOOP_FACTORIES)
def test_tls(nats_servers: Servers, authority: Path, more: str, loop: Callable[[], asyncio.AbstractEventLoop]) -> None:
    server = nats_servers(extra=tls_block(authority, more)).start()

    async def program() -> None:
        transport = NatsTransport(f"tls://{server.where}", tls=trusting(authority), tls_first=bool(more))
        await transport.connect()
        try:
            await check_works(transport)
            await asyncio.to_thread(server.restart)
            await until(lambda: transport.statistics().reconnects == 1 and transport.connected, "back over TLS")
            await transport.flush()
        finally:
            await transport.close()

    with asyncio.Runner(loop_factory=loop) as runner:
        runner.run(program())


async def test_row_tls_server_without_tls(connect: Connect) -> None:
    """nats-py: tls:// with an SSLContext accepts a server without TLS, and sends credentials in the clear."""
    async with FakeBroker(info={"auth_required": True}) as broker:
        for options in ({}, {"tls": ssl.create_default_context()}):
            started = time.monotonic()
            with pytest.raises(NotConnected, match=rf"{broker.where} offers no TLS, so the credentials were not sent"):
                await connect(f"tls://user:secret@{broker.where}", **options)
            with pytest.raises(NotConnected, match="no TLS"):
                await connect(f"nats://{broker.where}", tls=ssl.create_default_context(), user="u", password="secret")
            assert time.monotonic() - started < 30.0, "trying again cannot help"
        assert broker.lines == []


@pytest.mark.slow
async def test_tls_where_the_server_only_offers_it(nats_servers: Servers, authority: Path, connect: Connect) -> None:
    server = nats_servers(extra=f"{tls_block(authority)}\nallow_non_tls: true").start()
    secure = await connect(f"tls://{server.where}", tls=trusting(authority))
    await check_works(secure)
    assert secure._links.link._wire.get_extra_info("ssl_object") is not None  # type: ignore[union-attr]
    await check_works(await connect(f"nats://{server.where}"))


async def test_row_wrong_certificate(nats_servers: Servers, authority: Path, connect: Connect) -> None:
    """nats-py: connecting to a server with a wrong certificate can hang (#490, #718)."""
    server = nats_servers(extra=tls_block(authority)).start()
    started = time.monotonic()
    with pytest.raises(NotConnected, match=rf"certificate of {server.where} is not trusted .*cafile"):
        await connect(f"tls://user:secret@{server.where}")
    with pytest.raises(NotConnected, match="not trusted"):
        await connect(f"tls://{server.where}", tls=trusting(authority), tls_hostname="elsewhere.example")
    assert time.monotonic() - started < 30.0, "trying again cannot help"


def test_a_silent_tls_server_has_a_deadline() -> None:
    async def program() -> None:
        async with FakeBroker(mute=True) as broker:
            with pytest.raises(NotConnected, match="did not complete the handshake"):
                await NatsTransport(f"tls://{broker.where}", tls_first=True).connect(timeout_s=5.0)
            assert asyncio.get_running_loop().time() == pytest.approx(5.0, abs=0.1)

    run_on_loopback(program())


async def test_wrong_password(nats_servers: Servers, connect: Connect) -> None:
    server = nats_servers(extra="authorization { user: node, password: right-secret }").start()
    with structlog.testing.capture_logs() as logs, pytest.raises(Unauthorized) as caught:
        await connect(f"nats://node:wrong-secret@{server.where}")
    assert f"{server.where} refused the credentials" in str(caught.value)
    assert "secret" not in f"{caught.value!r} {logs}"
    assert caught.value.__cause__ is None
    with pytest.raises(Unauthorized):
        await connect(server.url)


async def test_ways_to_be_let_in(nats_servers: Servers, connect: Connect) -> None:
    server = nats_servers(extra="authorization { user: node, password: 'p@ss' }").start()
    await check_works(await connect(f"nats://node:p%40ss@{server.where}"))
    await check_works(await connect(server.url, user="node", password="p@ss"))
    by_token = nats_servers(extra="authorization { token: t0ken }").start()
    await check_works(await connect(f"nats://t0ken@{by_token.where}"))
    await check_works(await connect(by_token.url, token="t0ken"))


async def test_nkey(nats_servers: Servers, connect: Connect) -> None:
    pair = nkeys.from_seed(b"SUACSSL3UAHUDXKFSNVUZRF5UHPMWZ6BFDTJ7M6USDXIEDNPPQYYYCU3VY")
    server = nats_servers(extra=f"authorization {{ users: [{{ nkey: {pair.public_key.decode()} }}] }}").start()
    await check_works(await connect(server.url, nkey_seed=pair.seed.decode()))
    with pytest.raises(Unauthorized, match="can't be used") as caught:
        await connect(server.url, nkey_seed="not-a-seed-but-secret")
    assert "secret" not in str(caught.value)


async def test_a_missing_creds_file_is_named(nats_server: NatsServer, connect: Connect, tmp_path: Path) -> None:
    """Also where the server would not ask for it: whoever names a file means it."""
    missing = tmp_path / "node.creds"
    async with FakeBroker(info={"auth_required": True, "nonce": "abc"}) as broker:
        with pytest.raises(Unauthorized, match=r"can't be read: No such file.*node\.creds"):
            await connect(f"nats://{broker.where}", creds_file=str(missing))


@pytest.mark.parametrize(
    "nonce", ["agentbus frame v2\0" + 32 * "d", "agentbus enrolment v1\0", "", "a b", 300 * "a", 7, ["a"]], ids=repr
)
def test_a_server_gets_no_signature_of_what_it_likes(nonce: object) -> None:
    """The key that answers a server's nonce is the one that signs frames: what could be a frame's is no nonce."""
    asked: list[bytes] = []

    def sign(message: bytes) -> bytes:
        asked.append(message)
        return bytes(64)

    async def program() -> None:
        async with FakeBroker(info={"auth_required": True, "nonce": nonce}) as broker:

            async def endpoint() -> Endpoint:
                return Endpoint(url=f"nats://{broker.where}", jwt="x.y.z", sign=sign)

            with pytest.raises(NotConnected, match="nonce"):
                await NatsTransport(f"nats://{broker.where}", resolve=endpoint).connect()
            assert asked == []
            assert not any(line.startswith(b"CONNECT") for line in broker.lines)

    run_on_loopback(program())


def test_no_seed_signs_what_is_no_nonce() -> None:
    seed = KeyPair.create().reveal_seed()

    async def program() -> None:
        async with FakeBroker(info={"auth_required": True, "nonce": "agentbus frame v2\0" + 32 * "d"}) as broker:
            with pytest.raises(NotConnected, match="nonce"):
                await NatsTransport(f"nats://{broker.where}", nkey_seed=seed).connect()
            assert not any(line.startswith(b"CONNECT") for line in broker.lines)

    run_on_loopback(program())


async def test_a_full_account_is_waited_for(nats_servers: Servers, connect: Connect) -> None:
    """A program that is replaced: the new one connects before the old one has gone."""
    limits = "limits { max_connections: 1 }"
    server = nats_servers(
        extra=f"accounts {{ SHOP {{ users: [{{ user: shop, password: shop }}], {limits} }} }}"
    ).start()
    old = await connect(f"nats://shop:shop@{server.where}")
    new = asyncio.create_task(connect(f"nats://shop:shop@{server.where}", timeout_s=60.0))
    await until(lambda: "maximum account active connections" in (server.folder / "nats.log").read_text(), "it is full")
    await old.close()
    await check_works(await new)


async def test_a_subscription_too_many_is_told(nats_servers: Servers, connect: Connect) -> None:
    limits = "limits { max_subscriptions: 3 }"
    server = nats_servers(
        extra=f"accounts {{ SHOP {{ users: [{{ user: shop, password: shop }}], {limits} }} }}"
    ).start()
    transport = await connect(f"nats://shop:shop@{server.where}")
    for number in range(5):
        transport.subscribe(f"a.{number}", Heard())
    with pytest.raises(Unauthorized, match=r"accepts no more subscriptions .*max_subscriptions"):
        await transport.flush()


@pytest.mark.slow
async def test_a_server_that_closes_after_its_info_is_not_blamed_on_the_credentials(authority: Path) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(authority / "cert.pem", authority / "key.pem")

    def greet_and_close(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b'INFO {"version":"2.15.1","max_payload":1048576,"tls_required":true}\r\n')
        writer.close()

    async with await asyncio.start_server(greet_and_close, "127.0.0.1", 0, ssl=context) as server:
        url = f"tls://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        with pytest.raises(NotConnected):
            await NatsTransport(url, tls=trusting(authority), tls_first=True).connect(timeout_s=0.5)
