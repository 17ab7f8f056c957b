"""One link after the other: what nats-py lets happen to a connection, and what the transport makes of it."""

from __future__ import annotations

import asyncio
import random
import tracemalloc
from collections.abc import Callable

import pytest

from agentbus.errors import NotConnected
from agentbus.transports._interface import LinkState
from agentbus.transports.nats._transport import Endpoint, NatsTransport
from harness.nats_server import NatsServer

from .conftest import Connect
from .nats_world import Heard, Watched, until


async def break_reader(transport: NatsTransport) -> None:
    """Makes the reading of the present link raise, as an exception in a callback of nats-py's read loop would."""

    def fails(data: bytes, until_s: float) -> bool:
        raise RuntimeError("a bug in the reader")

    link = transport._links.link
    assert link is not None
    link.reader.__class__ = type("Broken", (type(link.reader),), {"__slots__": (), "feed": staticmethod(fails)})


async def test_row_read_loop_killed(nats_server: NatsServer, connect: Connect) -> None:
    """nats-py: an exception in a callback kills the read loop, and is_connected stays true."""

    def watcher(state: LinkState, reason: str) -> None:
        told.append(state)
        raise RuntimeError("a watcher that fails")

    told: list[LinkState] = []
    heard = Heard()
    transport = await connect(nats_server.url, watcher=watcher)
    transport.subscribe("a", heard)
    await transport.flush()
    await break_reader(transport)
    transport.send("a", b"lost")
    await until(lambda: transport.connected and transport.statistics().reconnects, "a new link")
    transport.send("a", b"heard")
    await transport.flush()
    assert heard.bodies == [b"heard"]
    assert told == [LinkState.CONNECTED, LinkState.RECONNECTING, LinkState.CONNECTED]
    assert transport.statistics().errors["watcher"] == 3
    assert transport.statistics().reconnects == 1


async def test_row_any_err_closes_for_good(nats_server: NatsServer, connect: Connect) -> None:
    """nats-py: any -ERR but two closes the client for good."""
    heard = Heard()
    transport = await connect(nats_server.url)
    transport.subscribe("a", heard)
    await transport.flush()
    link = transport._links.link
    assert link is not None
    link.post(b"NONSENSE\r\n")
    await until(lambda: transport.connected and transport.statistics().reconnects, "a new link")
    transport.send("a", b"x")
    await transport.flush()
    assert heard.bodies == [b"x"]
    statistics = transport.statistics()
    assert statistics.errors["server"] == 1
    assert statistics.errors["link_lost"] == 1
    assert "Unknown Protocol Operation" in statistics.last_error


@pytest.mark.slow
async def test_row_rotated_credentials(nats_servers: Callable[..., NatsServer]) -> None:
    """nats-py: an authorization error closes the client for good, with credentials rotated (#193, #999, #1019)."""
    server = nats_servers(extra="authorization { user: node, password: old-secret }").start()
    password = ["old-secret"]

    async def resolve() -> Endpoint:
        if password[0] == "broken":
            raise OSError("the vault is sealed")
        return Endpoint(url=server.url, user="node", password=password[0])

    heard, watched = Heard(), Watched()
    transport = NatsTransport(server.url, resolve=resolve, rng=random.Random(1))
    await transport.connect(watcher=watched)
    try:
        transport.subscribe("a", heard)
        server.extra = "authorization { user: node, password: new-secret }"
        await asyncio.to_thread(server.restart)
        await until(lambda: transport.statistics().errors.get("unauthorized", 0) >= 2, "refused, and goes on trying")
        assert transport.state is LinkState.RECONNECTING
        assert "refused the credentials" in transport.statistics().last_error
        assert "secret" not in transport.statistics().last_error
        password[0] = "broken"
        await until(lambda: "OSError" in transport.statistics().last_error, "a resolve that raises ends nothing")
        password[0] = "new-secret"
        await until(lambda: transport.connected, "back")
        transport.send("a", b"x")
        await transport.flush()
        assert heard.bodies == [b"x"]
        assert [state for state, _, _ in watched.told] == [
            LinkState.CONNECTED,
            LinkState.RECONNECTING,
            LinkState.CONNECTED,
        ]
    finally:
        await transport.close()


@pytest.mark.slow
async def test_row_reconnects_are_spread_and_never_given_up(
    nats_server: NatsServer,
) -> None:
    """nats-py: reconnects at once, then each 2 s, no jitter, gives up after 60."""
    watched = [Watched() for _ in range(64)]
    transports = [NatsTransport(nats_server.url, name=f"n{number}") for number in range(64)]
    try:
        for transport, watcher in zip(transports, watched, strict=True):
            await transport.connect(watcher=watcher)
        nats_server.kill()
        await until(lambda: not any(transport.connected for transport in transports), "all notice")
        assert {transport.state for transport in transports} == {LinkState.RECONNECTING}
        failed = [transport._faults.counts for transport in transports]
        await until(lambda: all(counts.get("reconnect", 0) >= 2 for counts in failed), "each has tried twice")
        await asyncio.to_thread(nats_server.start)
        await until(lambda: all(transport.connected for transport in transports), "all are back")
        times = sorted(watcher.last(LinkState.CONNECTED) for watcher in watched)
        assert times[-1] - times[0] > 0.3, "64 links came back all at once"
        assert all(watcher.count(LinkState.RECONNECTING) == 1 for watcher in watched)
    finally:
        await asyncio.gather(*(transport.close() for transport in transports))


def test_the_pause_has_full_jitter_and_a_cap() -> None:
    pause = NatsTransport("nats://h", rng=random.Random(7))._links._pause
    for attempt, bound in ((0, 0.25), (1, 0.5), (2, 1.0), (3, 1.5), (60, 1.5), (100_000, 1.5)):
        found = [pause(attempt) for _ in range(300)]
        assert 0 <= min(found) < bound * 0.1
        assert bound * 0.9 < max(found) <= bound


async def test_row_nothing_is_buffered(nats_server: NatsServer, connect: Connect) -> None:
    """nats-py: publishes while disconnected are buffered and replayed later."""
    heard = Heard()
    transport = await connect(nats_server.url)
    transport.subscribe("a", heard)
    await transport.flush()
    nats_server.kill()
    await until(lambda: not transport.connected, "noticed")
    for _ in range(3):
        with pytest.raises(NotConnected, match="no link"):
            transport.send("a", b"stale")
    with pytest.raises(NotConnected):
        await transport.flush()
    with pytest.raises(NotConnected):
        await transport.writable()
    await asyncio.to_thread(nats_server.start)
    await until(lambda: transport.connected, "back")
    transport.send("a", b"fresh")
    await transport.flush()
    assert heard.bodies == [b"fresh"]


@pytest.mark.slow
async def test_subscriptions_are_many_and_small_and_come_back(nats_server: NatsServer, connect: Connect) -> None:
    transport = await connect(nats_server.url)
    heard = Heard()
    tasks = len(asyncio.all_tasks())
    subjects = [f"realm.to.agent-{number}.*" for number in range(5000)]
    tracemalloc.start()
    for subject in subjects:
        transport.subscribe(subject, heard, "crew")
    octets = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    assert octets / 5000 < 400, f"{octets / 5000:.0f} bytes a subscription"
    assert len(asyncio.all_tasks()) == tasks
    await transport.flush(timeout_s=60.0)
    await asyncio.to_thread(nats_server.restart)
    await until(lambda: transport.statistics().reconnects == 1 and transport.connected, "back")
    for number in (0, 2500, 4999):
        transport.send(f"realm.to.agent-{number}.x", b"%d" % number)
    await transport.flush()
    assert heard.bodies == [b"0", b"2500", b"4999"]
