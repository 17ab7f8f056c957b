"""Durable events that are larger than the broker takes: the realm's streams keep their content as long as them."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from google.protobuf.wrappers_pb2 import BytesValue

from agentbus import Agent, Context, Node, on
from agentbus.content._large_durable_events import DurablePayloadStore
from agentbus.errors import Refused
from harness.nats_server import NatsServer
from harness.waiting import until

LARGE = bytes(range(256)) * 12_000


@pytest.fixture(params=["memory", "nats"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    """Where a test's nodes meet: in memory, or on a nats-server of the test's own."""
    if request.param == "memory":
        yield "memory://kept"
    else:
        server = NatsServer(tmp_path).start()
        yield server.url
        server.stop(kill=True)


class Archive(Agent):
    """Keeps durable events, once it is willing."""

    def __init__(self, *, willing: bool = True) -> None:
        self.willing = willing
        self.heard: list[bytes] = []

    @on(BytesValue, durable="archive", max_deliver=1)
    async def keep(self, event: BytesValue, ctx: Context) -> None:
        if not self.willing:
            raise Refused("not now")
        self.heard.append(event.value)


async def test_small_pieces_replace_an_expiring_copy_with_large_pieces(url: str, tmp_path: Path) -> None:
    async with Node(url, content=tmp_path) as node:
        await node.streams.ensure_content()
        subject = f"{node.bus.subjects.realm}.content.a.1-1.1"
        await node.transport.store(subject, LARGE[1_000_000:2_000_000], message_id="older")
        payloads = DurablePayloadStore(node.bus, node.streams)
        reference = await payloads.add("photo", LARGE, 30, "a.1-1")
        piece = await node.transport.last(node.streams.content, subject)
        assert piece is not None
        assert len(piece.body) == 128 << 10
        assert await payloads.fetch(reference) == LARGE


async def test_a_large_durable_event_outlives_its_publisher_and_his_disk(url: str, tmp_path: Path) -> None:
    async with Node(url, content=tmp_path / "a") as keeps_memory_broker:
        async with Node(url, content=tmp_path / "b") as node:
            for data in (b"first", LARGE, b"second"):
                assert await node.publish(BytesValue(value=data), durable=True)
        shutil.rmtree(tmp_path / "b", ignore_errors=True)
        archive = Archive()
        await keeps_memory_broker.add(archive)
        await until(lambda: len(archive.heard) == 3)
        assert archive.heard == [b"first", LARGE, b"second"]


async def test_a_dead_letter_keeps_its_content_and_can_be_given_back(url: str, tmp_path: Path) -> None:
    archive = Archive(willing=False)
    async with Node(url, agents=[archive], content=tmp_path / "a") as node:
        await node.publish(BytesValue(value=LARGE), durable=True)
        await until(lambda: node.agent_statistics("archive").behaviors["keep"].dead_lettered == 1)
        await node.transport.purge(node.streams.content, "default.content.>")
        archive.willing = True
        (letter,) = await node.dead_letters.ls()
        await node.dead_letters.retry(letter.number)
        await until(lambda: archive.heard)
        assert archive.heard == [LARGE]
        assert not await node.transport.subjects(node.streams.dead, "default.dead.>"), "the content went, too"


async def test_content_that_was_dropped_makes_a_dead_letter(url: str, tmp_path: Path) -> None:
    archive = Archive()
    async with Node(url, content=tmp_path / "a") as node:
        await node.publish(BytesValue(value=LARGE), durable=True)
        await node.transport.purge(node.streams.content, "default.content.>")
        await node.add(archive)
        await until(lambda: node.agent_statistics("archive").behaviors["keep"].dead_lettered == 1)
        (letter,) = await node.dead_letters.ls()
        assert "has dropped the content" in letter.reason
        await node.dead_letters.drop(letter.number)
