"""A server that is silent is noticed soon, and one that is only busy is not taken for it."""

from __future__ import annotations

import asyncio
import random

import pytest

from agentbus.errors import NotConnected
from agentbus.transports.nats._connection import NatsConnection
from agentbus.transports.nats._transport import NatsTransport
from harness.nats_server import NatsServer

from .conftest import Connect
from .nats_world import FakeBroker, Heard, LoopbackLoop, Proxy, Watched, run_on_loopback, until


@pytest.mark.slow
async def test_row_frozen_broker(nats_server: NatsServer, connect: Connect) -> None:
    """nats-py: a frozen broker is noticed after 6 minutes."""
    watched, heard = Watched(), Heard()
    transport = await connect(nats_server.url, watcher=watched)
    transport.subscribe("a", heard)
    await transport.flush()
    nats_server.pause()
    await until(lambda: not transport.connected, "noticed")
    assert "no answer to 2 pings in 2 s" in watched.told[-1][1]
    with pytest.raises(NotConnected):
        transport.send("a", b"lost")
    nats_server.resume()
    await until(lambda: transport.connected, "back")
    transport.send("a", b"x")
    await transport.flush()
    assert heard.bodies == [b"x"]


@pytest.mark.slow
def test_silence_is_noticed_within_three_seconds_and_its_end_within_two() -> None:
    """Of virtual time: how fast the machine is does not count."""

    async def program() -> None:
        async with FakeBroker() as broker, Proxy(broker.port) as proxy:
            transport = NatsTransport(f"nats://127.0.0.1:{proxy.port}", rng=random.Random(1))
            await transport.connect()
            await transport.flush()
            broker.pause()
            assert 2.0 <= await until(lambda: not transport.connected, "noticed") <= 3.1
            proxy.cut()
            broker.resume()
            await asyncio.sleep(30.0)  # until the pauses between attempts are as long as they get
            proxy.mend()
            assert await until(lambda: transport.connected, "back") < 2.0
            await transport.close()

    run_on_loopback(program())


def test_a_lag_of_the_client_is_not_the_brokers_silence() -> None:
    async def program() -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, LoopbackLoop)
        async with FakeBroker() as broker:
            transport = NatsTransport(f"nats://{broker.where}")
            await transport.connect()
            await transport.flush()
            broker.pause()
            for _ in range(4):
                loop.lag(1.5)
                await asyncio.sleep(0.001)
            broker.resume()
            await transport.flush()
            assert transport.statistics().reconnects == 0
            assert transport.connected
            await transport.close()

    run_on_loopback(program())


def test_a_link_on_which_data_come_is_alive_however_long_a_ping_waits_behind_them() -> None:
    async def program() -> None:
        async with FakeBroker() as broker:
            transport = NatsTransport(f"nats://{broker.where}")
            await transport.connect()
            await transport.flush()
            broker.pause()  # it answers no ping
            for _ in range(60):
                broker.say(b"MSG a 99 1\r\nx\r\n")
                await asyncio.sleep(0.5)
            assert transport.connected
            await asyncio.sleep(3.5)
            assert not transport.connected, "nothing comes any more"
            await transport.close()

    run_on_loopback(program())


async def test_a_link_that_takes_what_is_sent_is_alive_though_nothing_comes() -> None:
    """A slow line: pings, and their answers, wait behind megabytes."""

    class Line:
        """An `asyncio.Transport` as the link sees it, with a queue that empties slowly."""

        waiting = 0

        def write(self, data: bytes) -> None:
            self.waiting += len(data)

        def get_write_buffer_size(self) -> int:
            return self.waiting

        def get_extra_info(self, name: str) -> None: ...

        def set_protocol(self, protocol: object) -> None: ...

        def set_write_buffer_limits(self, high: int, low: int) -> None: ...

        def is_reading(self) -> bool:
            return True

        def abort(self) -> None: ...

    lost: list[str] = []
    owner = type("Owner", (), {"link_lost": lambda self, link, reason: lost.append(reason)})()
    link, line = NatsConnection("there", {}, {}, owner), Line()
    link.take_over(line, b"")  # type: ignore[arg-type]
    link.post(bytes(1 << 20))
    await asyncio.sleep(0)
    for _ in range(10):
        line.waiting -= 50_000
        link._tick()
    assert not lost
    for _ in range(3):
        link._tick()
    assert lost == ["no answer to 2 pings in 2 s"]
