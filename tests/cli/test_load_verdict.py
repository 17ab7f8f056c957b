"""``agentbus load --fail-if`` judges what the agents have handled."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from agentbus import Agent, Context, Node, on, rpc
from examples.climate.v1.climate_pb2 import Reading
from harness.nats_server import NatsServer
from harness.waiting import until
from tests.cli.commands import Ended, agentbus

pytestmark = pytest.mark.slow


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[NatsServer]:
    server = NatsServer(tmp_path).start()
    yield server
    server.stop(kill=True)


def subscriber(seconds: float, **options: Any) -> Agent:
    class Subscriber(Agent):
        @on(Reading, **options)
        async def work(self, reading: Reading, ctx: Context) -> None:
            await asyncio.sleep(seconds)

    return Subscriber()


class Responder(Agent):
    @rpc(Reading, Reading, concurrency=100)
    async def work(self, reading: Reading, ctx: Context) -> Reading:
        await asyncio.sleep(3600 if reading.room == "1" else reading.celsius)
        return reading


class Streamer(Agent):
    @rpc(Reading, Reading, concurrency=100)
    async def work(self, reading: Reading, ctx: Context) -> AsyncIterator[Reading]:
        await asyncio.sleep(3600 if reading.room == "1" else 0)
        yield reading


async def load(broker: NatsServer, *options: str, message: str = "{}") -> Ended:
    """Send 20 messages in half a second."""
    schedule = ("--rate", "40", "--duration", "0.5", "--timeout", "60")
    return await agentbus("load", "--url", broker.url, *schedule, *options, "worker", "Reading", message)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("options", [{}, {"durable": "work"}], ids=["live", "durable"])
async def test_a_handler_that_falls_behind_fails(broker: NatsServer, options: dict[str, str]) -> None:
    async with Node(broker.url, agents={"worker": subscriber(0.15, **options)}):
        ended = await load(broker, "--fail-if=rate<15", "--fail-if=backlog>2", "--fail-if=p90>1m")
    failed = [line.split(": ")[1] for line in ended.out.splitlines() if line.startswith("failed: ")]
    assert (ended.status, failed) == (1, ["rate<15", "backlog>2"]), ended.out
    assert "note: p90>1m: this latency ends when the" in ended.out
    assert "a growing queue or varying latencies" in ended.out


@pytest.mark.sampled(1)
@pytest.mark.parametrize("kind", ["requests", "events"])
async def test_a_constant_latency_does_not_lower_the_rate(broker: NatsServer, kind: str) -> None:
    agent = Responder() if kind == "requests" else subscriber(3.0, concurrency=100)
    async with Node(broker.url, agents={"worker": agent}):
        ended = await load(broker, "--json", message='{"celsius": 3}')
    [result] = ended.objects
    assert result["rate"] > result["sent"] / 3


async def test_events_that_are_still_running_are_reported_as_such(broker: NatsServer) -> None:
    async with Node(broker.url, agents={"worker": subscriber(3600, concurrency=100)}, drain_s=0.1):
        ended = await load(broker, "--timeout=3")
    assert "of them were still running" in ended.out


async def test_concurrent_handlers_are_behind_by_no_more_than_they_took(broker: NatsServer) -> None:
    async with Node(broker.url, agents={"worker": subscriber(1.0, concurrency=1000)}):
        [result] = (await load(broker, "--json", "--rate=400")).objects
    assert result["facts"]["agents behind, s"] < 40  # Extrapolating from no finished event would give 100 s.


async def test_a_standby_is_not_expected_to_handle_events(broker: NatsServer) -> None:
    class Leader(Agent):
        singleton = True

        @on(Reading)
        async def work(self, reading: Reading, ctx: Context) -> None: ...

    async with Node(broker.url, agents={"worker": Leader()}) as first:
        await until(lambda: first.cells["worker"].state == "running")
        async with Node(broker.url, agents={"worker": Leader()}):
            ended = await load(broker, "--topic=hall", "--fail-if=errors>0", "--fail-if=backlog>20", "--timeout=10")
    assert ended.status == 0, ended.out


@pytest.mark.parametrize("kind", [Responder, Streamer])
async def test_the_latency_table_shows_timeouts(broker: NatsServer, kind: type[Agent]) -> None:
    async with Node(broker.url, agents={"worker": kind()}, drain_s=0.1):
        ended = await load(broker, "--timeout=3", message='{"room": "{{number}}"}')
    header, row, *_ = ended.out.splitlines()
    assert (header.split()[-2:], row.split()[-1]) == (["timed", "out"], "1")


async def test_a_backlog_condition_is_refused_for_requests(broker: NatsServer) -> None:
    async with Node(broker.url, agents={"worker": Responder()}):
        ended = await load(broker, "--fail-if=backlog>5")
    assert ended.status == 2
    assert "only for events" in ended.err
