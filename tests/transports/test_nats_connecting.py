"""The first link and the last: connecting ends in time, whatever the server does, and closing leaves nothing."""

from __future__ import annotations

import asyncio
import contextlib
import time

import pytest
import structlog

from agentbus.errors import Closed, ConfigurationError, NotConnected, Unauthorized
from agentbus.transports._interface import Headers, LinkState
from agentbus.transports.nats._handshake import check_client
from agentbus.transports.nats._transport import Endpoint, NatsTransport
from harness.nats_server import NatsServer

from .conftest import Connect
from .nats_world import FakeBroker, Heard, refusing_port, run_on_loopback, until


def test_a_mute_server_has_a_deadline() -> None:
    async def program() -> None:
        async with FakeBroker(mute=True) as broker:
            started = asyncio.get_running_loop().time()
            with pytest.raises(NotConnected, match=rf"{broker.where} did not complete the handshake .*tls_first"):
                await NatsTransport(f"nats://{broker.where}").connect(timeout_s=5.0)
            assert asyncio.get_running_loop().time() - started == pytest.approx(5.0, abs=0.1)

    run_on_loopback(program())


def test_no_server_has_a_deadline_and_a_remedy() -> None:
    async def program() -> None:
        with (
            refusing_port() as port,
            pytest.raises(NotConnected, match=rf"127.0.0.1:{port} can't be reached .*start a nats-server"),
        ):
            await NatsTransport(f"nats://127.0.0.1:{port}").connect(timeout_s=5.0)
        assert asyncio.get_running_loop().time() == pytest.approx(5.0, abs=0.1)

    run_on_loopback(program())


async def test_connect_waits_for_a_server_that_starts(nats_server: NatsServer, connect: Connect) -> None:
    nats_server.kill()
    connecting = asyncio.create_task(connect(nats_server.url))
    await asyncio.sleep(0)
    await asyncio.to_thread(nats_server.start)
    assert (await connecting).connected


async def test_one_of_several_servers_is_enough(nats_server: NatsServer, connect: Connect) -> None:
    with refusing_port() as one, refusing_port() as other:
        transport = await connect(f"nats://127.0.0.1:{one},{nats_server.url},127.0.0.1:{other}")
        assert transport.connected


async def test_subscribe_before_connect(nats_server: NatsServer) -> None:
    transport, heard = NatsTransport(nats_server.url), Heard()
    transport.subscribe("a", heard)
    with pytest.raises(NotConnected, match="connect"):
        transport.send("a", b"")
    await transport.connect()
    with pytest.raises(ConfigurationError, match="already"):
        await transport.connect()
    transport.send("a", b"x")
    await transport.flush()
    await transport.close()
    await transport.close()
    assert heard.bodies == [b"x"]
    with pytest.raises(Closed):
        await transport.connect()


async def test_an_old_server_is_told_of(connect: Connect) -> None:
    async with FakeBroker(info={"version": "2.10.9"}) as broker:
        with structlog.testing.capture_logs() as logs:
            await connect(f"nats://{broker.where}")
        assert [entry["version"] for entry in logs if entry["event"] == "nats_server_too_old"] == ["2.10.9"]


@pytest.mark.parametrize("version", ["2.15.9", "1.0", "0.0.0", "nonsense"])
def test_an_old_client_is_refused(version: str) -> None:
    with pytest.raises(ConfigurationError, match=r"install nats-py 2\.16"):
        check_client(version)
    check_client("2.16.0")
    check_client("3.0.1")


async def test_a_failed_connect_leaves_nothing_and_can_be_tried_again(nats_server: NatsServer) -> None:
    before = asyncio.all_tasks()
    nats_server.kill()
    transport = NatsTransport(nats_server.url)
    with pytest.raises(NotConnected):
        await transport.connect(timeout_s=0.2)
    assert asyncio.all_tasks() == before
    await asyncio.to_thread(nats_server.start)
    await transport.connect()
    await transport.close()
    assert asyncio.all_tasks() == before


async def test_a_cancellation_ends_connecting_whenever_it_comes(nats_server: NatsServer) -> None:
    for moment in range(30):
        transport = NatsTransport(nats_server.url)
        connecting = asyncio.create_task(transport.connect())
        for _ in range(moment):
            await asyncio.sleep(0)
        under_way = connecting.cancel()
        await asyncio.wait((connecting,))
        assert connecting.cancelled() is under_way, f"cancelled after {moment} turns of the event loop"
        await transport.close()


async def test_close_while_connecting(nats_server: NatsServer) -> None:
    before = asyncio.all_tasks()
    transport = NatsTransport(nats_server.url)
    connecting = asyncio.create_task(transport.connect())
    await asyncio.sleep(0)
    await transport.close()
    with pytest.raises(Closed):
        await connecting
    assert asyncio.all_tasks() == before


async def test_close_ends_a_reconnect_that_swallows_its_cancellation(nats_server: NatsServer) -> None:
    before = asyncio.all_tasks()
    asked = 0

    async def resolve() -> Endpoint:
        nonlocal asked
        asked += 1
        if asked > 1:
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(1.0)
        return Endpoint(url=nats_server.url)

    transport = NatsTransport(nats_server.url, resolve=resolve)
    await transport.connect()
    link = transport._links.link
    assert link is not None
    link.lose("for the test")
    await until(lambda: asked == 2, "reconnecting")
    await transport.close()
    assert asyncio.all_tasks() == before
    assert not transport.connected


async def test_row_close_with_unread_messages_and_from_a_receiver(nats_server: NatsServer) -> None:
    """nats-py: drain() in a handler, or with an unread message, blocks its whole timeout."""
    before = asyncio.all_tasks()
    transport = NatsTransport(nats_server.url)
    await transport.connect()
    closing: list[asyncio.Task[None]] = []

    def receiver(subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        if not closing:
            closing.append(asyncio.create_task(transport.close(timeout_s=120.0)))

    transport.subscribe("a", receiver)
    for _ in range(1000):
        transport.send("a", b"x")
    assert await until(lambda: closing and closing[0].done(), "closed") < 30.0
    await closing[0]
    assert asyncio.all_tasks() == before
    with pytest.raises(Closed):
        transport.send("a", b"x")


async def test_row_close_goes_through_when_the_flush_fails(nats_server: NatsServer) -> None:
    """nats-py: if drain's flush raises, close is skipped."""
    before = asyncio.all_tasks()
    transport = NatsTransport(nats_server.url)
    await transport.connect()
    link = transport._links.link
    assert link is not None
    nats_server.pause()
    transport.send("a", bytes(900_000))
    started = time.monotonic()
    await transport.close(timeout_s=0.3)
    assert 0.25 < time.monotonic() - started < 30.0
    nats_server.resume()
    assert link.gone.done(), "the socket is closed"
    assert asyncio.all_tasks() == before
    assert transport.state is LinkState.CLOSED


@pytest.mark.parametrize("second_token", ["right", "wrong"])
async def test_refused_login_is_repeated_once(nats_servers, second_token) -> None:
    """A wrong first token causes the same refusal as a reload of the server during the handshake."""
    server = nats_servers(extra='authorization { token: "right" }').start()
    tokens = ["wrong", second_token, "unused"]

    async def resolve():
        return Endpoint(url=server.url, token=tokens.pop(0))

    transport = NatsTransport(server.url, resolve=resolve)
    try:
        with pytest.raises(Unauthorized) if second_token == "wrong" else contextlib.nullcontext():
            await transport.connect()
        assert transport.connected == (second_token == "right")
        assert tokens == ["unused"]
    finally:
        await transport.close()
