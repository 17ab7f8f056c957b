"""How many live messages a lost link may have swallowed: counted without a cost for each message, from the broker's
answers to pings."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable

import pytest

from agentbus import Agent, Context, Node, on
from agentbus.transports.nats._transport import NatsTransport
from examples.bench.v1.bench_pb2 import Work
from harness.nats_server import NatsServer

from .conftest import Connect
from .nats_world import FakeBroker, Heard, Watched, run_on_loopback, until


def die_at_once(server: NatsServer) -> None:
    """Kills a paused server, which reads nothing more."""
    server._signal(signal.SIGKILL)
    server.kill()


@pytest.mark.slow
async def test_counts_what_a_killed_broker_has_not_read(nats_server: NatsServer, connect: Connect) -> None:
    heard, watched = Heard(), Watched()
    listener = await connect(nats_server.url)
    listener.subscribe("a", heard)
    await listener.flush()
    sender = await connect(nats_server.url, watcher=watched)
    for lost in (7, 0, 300):
        before = len(heard.bodies)
        for _ in range(500):
            sender.send("a", b"arrives")
        await sender.flush()
        await until(lambda there=before + 500: len(heard.bodies) == there, "all have arrived")
        nats_server.pause()
        for _ in range(lost):
            sender.send("a", b"is lost")
        await asyncio.sleep(0)
        counted = sender.unconfirmed
        die_at_once(nats_server)
        await until(lambda: not sender.connected, "noticed")
        assert sender.unconfirmed - counted == lost
        assert (f"up to {lost} messages may not" in watched.told[-1][1]) is bool(lost)
        await asyncio.to_thread(nats_server.start)
        await until(lambda: sender.connected and listener.connected, "back")
    assert heard.bodies == 1500 * [b"arrives"]
    assert sender.unconfirmed == 307
    assert listener.unconfirmed == 0


async def test_a_node_counts_events_and_not_frames(nats_servers: Callable[..., NatsServer]) -> None:
    server = nats_servers().start()

    class Ear(Agent):
        def __init__(self) -> None:
            self.numbers: list[int] = []

        @on(Work)
        async def hear(self, work: Work, ctx: Context) -> None:
            self.numbers.append(work.number)

    ear = Ear()
    async with Node(server.url, realm="counted", agents=[ear]), Node(server.url, realm="counted") as node:
        for number in range(100):
            await node.publish(Work(number=number))
        await until(lambda: len(ear.numbers) == 100, "all have arrived")
        await node._transport.flush()
        server.pause()
        for number in range(100, 150):
            await node.publish(Work(number=number))
        await asyncio.sleep(0)
        die_at_once(server)
        await until(lambda: not node._transport.connected, "noticed")
        assert 50 <= node.statistics().unconfirmed < 60, "the node's own few messages are among them"
        assert ear.numbers == list(range(100))


def test_a_busy_link_is_confirmed_several_times_a_second() -> None:
    async def work() -> None:
        async with FakeBroker() as broker:
            transport = NatsTransport(f"nats://{broker.where}")
            await transport.connect()
            link = transport._links.link
            assert link is not None
            for _ in range(99):
                transport.send("a", b"")
            await asyncio.sleep(1.5)  # of virtual time
            assert link.confirmed == 99
            transport.send("a", b"")
            await asyncio.sleep(0.2)
            assert link.confirmed == 99, "a quiet link is asked once a second"
            for _ in range(100):
                transport.send("a", b"")
            await asyncio.sleep(0.4)
            transport.send("a", b"")
            await asyncio.sleep(0.1)
            assert link.confirmed == 201
            await transport.close()
            assert transport.unconfirmed == 0

    run_on_loopback(work())


async def test_new_counter_ignores_what_was_confirmed_under_the_previous_one(nats_server, connect):
    transport = await connect(nats_server.url)
    transport.send("a", b"")
    await transport.flush()
    pending = transport._links.link.ping()
    transport.count_by(lambda: 0)
    await pending
    await transport.close()
    assert transport.unconfirmed == 0
