"""Checkpointed agents on a real nats-server."""

import asyncio
import shutil

import pytest
from structlog.testing import capture_logs

from agentbus import Node
from agentbus._inspection._discovery import read_services
from harness.nats_server import NatsServer
from harness.waiting import until

from .till import PlainTill, Till, booked, pay, state_of


@pytest.fixture
def server(tmp_path):
    server = NatsServer(tmp_path).start()
    yield server
    server.stop()


async def committed(node, count):
    """A read sees only the committed state, which follows the agent's attributes."""
    async with asyncio.timeout(10):
        while len(numbers := (await booked(node)).numbers) < count:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    return list(numbers)


@pytest.mark.slow
async def test_standby_continues_after_a_stop_and_after_a_crash(server):
    tills = [Till() for _ in range(3)]
    first, second, third = (Node(server.url, agents=[till]) for till in tills)
    async with Node(server.url) as rider, first, second:
        await pay(rider, range(300))
        await first.stop()
        await pay(rider, range(300, 600))
        await until(lambda: len(tills[1].numbers) == 600)
        async with third:
            await second.abort()
            await pay(rider, range(600, 700))
            await until(lambda: len(tills[2].numbers) >= 700)
            assert await committed(rider, 700) == list(range(700))


async def test_discovery_shows_the_holder_and_the_standby(server):
    async with Node(server.url, name="a", agents=[Till()]) as node, Node(server.url, name="b", agents=[Till()]):
        replies = []
        node.transport.subscribe("replies", lambda _subject, body, *_: replies.append(body))
        node.transport.send("$SRV.INFO", b"", "replies")
        await until(lambda: len(replies) == 2)
        states = {service.node: service.state for service in read_services(replies, [])}
        assert states == {"a": "running", "b": "standby"}


@pytest.mark.slow
async def test_new_singleton_continues_from_the_position_of_the_plain_agent(server):
    async def hang_at_five(till, fare, ctx):
        if fare.number == 5:
            await asyncio.Event().wait()

    plain, singleton = PlainTill(hang_at_five), Till()
    async with Node(server.url) as rider:
        async with Node(server.url, agents={"till": plain}, drain_s=0.01):
            await pay(rider, range(20))
            await until(lambda: len(plain.numbers) == 5)
        async with Node(server.url, agents=[singleton]):
            await until(lambda: len(singleton.numbers) >= 20)
            assert await committed(rider, 20) == list(range(20))


@pytest.mark.parametrize("size", [900_000, 1_500_000])
@pytest.mark.parametrize("kind", [PlainTill, Till])
@pytest.mark.slow
@pytest.mark.sampled(1)
async def test_large_events_are_handled_in_order(server, kind, size):
    till = kind()
    async with Node(server.url, agents={"till": till}) as node:
        await pay(node, range(90), size=size)
        await until(lambda: len(till.numbers) == 90, within_s=25)
        assert till.numbers == list(range(90))


@pytest.mark.slow
@pytest.mark.parametrize("later", [2, 30])
async def test_events_of_a_recreated_stream_are_not_taken_for_old_ones(server, later):
    async with Node(server.url, agents=[first := Till()]) as node:
        await pay(node, range(10))
        await until(lambda: len(first.numbers) == 10)
    await asyncio.to_thread(server.stop)
    (log,) = server.folder.rglob("agentbus_default_log")
    shutil.rmtree(log)
    await asyncio.to_thread(server.start)
    async with Node(server.url) as rider:
        await pay(rider, range(10, 10 + later))
        with capture_logs() as logs:
            await rider.add(second := Till())
            await until(lambda: len(second.numbers) >= 10 + later)
        assert (state_of(rider), second.numbers) == ("running", list(range(10 + later)))
        assert sum("restored or recreated" in entry["event"] for entry in logs) == 1
