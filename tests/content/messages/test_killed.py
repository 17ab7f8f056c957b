"""The sender of a large message, or the broker, is killed when half of it is on its way."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from google.protobuf.wrappers_pb2 import BytesValue, Int64Value, StringValue

from agentbus import Agent, Context, Node, on, rpc
from agentbus.content.transfer import _downloader as fetcher
from agentbus.errors import ContentNotFound, DeadlineExceeded
from agentbus.messaging._ports import _port_requests as port
from agentbus.messaging._requests import _pending_calls as calls
from harness.nats_server import NatsServer
from harness.waiting import until

from .dying import LARGE, kill_in_the_middle

pytestmark = pytest.mark.slow

BROKER = "broker"


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """A holder that has gone has two seconds to come back."""
    monkeypatch.setattr(fetcher, "GONE_S", 2.0)


class Broker(NatsServer):
    """One that may be killed by others."""

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    async def restarted(self) -> None:
        """Returns when it has been killed, and runs again."""
        assert self._process is not None
        await asyncio.to_thread(self._process.wait)
        await asyncio.to_thread(self.restart)


class Librarian(Agent):
    """Hears messages of any size."""

    def __init__(self) -> None:
        self.heard: list[bytes] = []

    @on(BytesValue)
    async def hear(self, event: BytesValue, ctx: Context) -> None:
        self.heard.append(event.value)

    @on(BytesValue, durable="archive")
    async def keep(self, event: BytesValue, ctx: Context) -> None:
        self.heard.append(event.value)

    @rpc(BytesValue, Int64Value)
    async def measure(self, ask: BytesValue, ctx: Context) -> Int64Value:
        self.heard.append(ask.value)
        return Int64Value(value=len(ask.value))


class Hall:
    """A node, and a program that speaks with it and dies, or kills the broker."""

    def __init__(self, node: Node, agent: Librarian, broker: Broker, program: asyncio.subprocess.Process) -> None:
        self.node = node
        self.agent = agent
        self.broker = broker
        self.program = program

    async def died(self) -> None:
        """Returns when the program has killed itself."""
        assert await self.program.wait() == -9

    async def said(self) -> str:
        """How it ended for the program."""
        assert self.program.stdout is not None
        return (await self.program.stdout.readline()).decode().strip()

    def left(self) -> list[object]:
        """What is left of a message that has not come."""
        store = self.node.content_door.station().store()
        arrivals = self.node.bus.arrivals
        assert arrivals is not None
        return [*store.trees(), *arrivals.waiting]


@asynccontextmanager
async def hall(folder: Path, what: str, victim: str = "") -> AsyncGenerator[Hall]:
    server, agent = Broker(folder), Librarian()
    program = None
    server.start()
    try:
        async with Node(server.url, agents=[agent], content=folder / "a") as node:
            words = (server.url, str(folder / "b"), what, str(server.pid if victim == BROKER else 0))
            pipe = asyncio.subprocess.PIPE
            program = await asyncio.create_subprocess_exec(
                sys.executable, "-m", "tests.content.messages.dying", *words, stdin=pipe, stdout=pipe
            )
            yield Hall(node, agent, server, program)
    finally:
        if program is not None and program.returncode is None:
            program.kill()
            await program.wait()
        server.stop(kill=True)


@pytest.mark.usefixtures("impatient")
async def test_an_event_whose_sender_dies_is_lost_and_leaves_nothing(tmp_path: Path) -> None:
    async with hall(tmp_path, "publish") as they:
        await they.died()
        await until(lambda: they.node.bus.counters.lost == 1 and not they.left())
        assert they.agent.heard == []


@pytest.mark.usefixtures("impatient")
async def test_an_answer_whose_sender_dies_is_an_error(tmp_path: Path) -> None:
    async with hall(tmp_path, "answer") as they:
        assert await they.said() == "done"
        with pytest.raises(ContentNotFound, match="no reachable node has"):
            await they.node.request(Int64Value(), BytesValue, to="source", timeout_s=60)
        assert they.left() == []


@pytest.mark.usefixtures("impatient")
async def test_a_part_of_an_answer_whose_sender_dies_is_an_error(tmp_path: Path) -> None:
    async with hall(tmp_path, "answer") as they:
        assert await they.said() == "done"
        async with they.node.stream(StringValue(), BytesValue, to="source", timeout_s=60) as answer:
            parts = aiter(answer)
            assert (await anext(parts)).value == b"first"
            with pytest.raises(ContentNotFound, match="no reachable node has"):
                await anext(parts)
        assert they.left() == []


async def test_a_durable_event_whose_publisher_dies_was_not_published(tmp_path: Path) -> None:
    async with hall(tmp_path, "durable") as they:
        await they.died()
        assert not await they.node.transport.subjects(they.node.streams.log, "default.log.>")
        assert await they.node.publish(BytesValue(value=LARGE[1:]), durable=True)
        await until(lambda: they.agent.heard)
        assert they.agent.heard == [LARGE[1:]]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("what", ["publish", "request", "durable"])
async def test_a_message_arrives_once_the_broker_is_back(what: str, tmp_path: Path) -> None:
    async with hall(tmp_path, what, BROKER) as they:
        await they.broker.restarted()
        await until(lambda: they.agent.heard)
        assert they.agent.heard == [LARGE]
        assert await they.said() == "done"


async def test_answers_arrive_once_the_broker_is_back(tmp_path: Path) -> None:
    async with hall(tmp_path, "answer", BROKER) as they:
        assert await they.said() == "done"
        back = asyncio.create_task(they.broker.restarted())
        assert (await they.node.request(Int64Value(), BytesValue, to="source", timeout_s=60)).value == LARGE
        await back


async def test_a_request_ends_in_time_if_the_broker_stays_away(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (calls, port):
        monkeypatch.setattr(module, "LOOK_S", 0.0)  # so open calls are looked at before this one has been sent
    server = Broker(tmp_path)
    server.start()
    try:
        async with (
            Node(server.url, agents=[Librarian()], content=tmp_path / "a"),
            Node(server.url, content=tmp_path / "b") as node,
        ):
            kill_in_the_middle(node.transport, server.pid)
            with pytest.raises(DeadlineExceeded):
                await node.request(BytesValue(value=LARGE), Int64Value, to="librarian", timeout_s=3.0)
    finally:
        server.stop(kill=True)
