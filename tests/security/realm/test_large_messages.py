"""Messages that are larger than the broker takes, in a realm with identities."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from google.protobuf.wrappers_pb2 import BytesValue

from agentbus import Agent, Context, Node, on, rpc
from agentbus.errors import ContentNotFound, Refused
from harness.realm_servers import World
from harness.waiting import until

pytestmark = pytest.mark.slow

LARGE = bytes(range(256)) * 12_000


class Echo(Agent):
    """Gives back what it gets, and keeps what it hears."""

    def __init__(self) -> None:
        self.heard: list[bytes] = []

    @rpc(BytesValue, BytesValue)
    async def answer(self, ask: BytesValue, ctx: Context) -> BytesValue:
        return BytesValue(value=ask.value[::-1])

    @on(BytesValue)
    async def hear(self, event: BytesValue, ctx: Context) -> None:
        self.heard.append(event.value)


class Archive(Agent):
    """Hears durable events; fails as long as it is not willing."""

    willing = False

    def __init__(self) -> None:
        self.heard: list[bytes] = []

    @on(BytesValue, durable="archive", max_deliver=1)
    async def keep(self, event: BytesValue, ctx: Context) -> None:
        if not self.willing:
            raise Refused("not now")
        self.heard.append(event.value)


async def test_durable_events_and_their_dead_letters_keep_their_content(world: World) -> None:
    archive = Archive()
    async with (
        world.enroller(),
        world.node("shop", {"archive": archive}) as shop,
        world.node("till") as till,
        world.node("desk", role="operator", names=()) as desk,
    ):
        await till.publish(BytesValue(value=LARGE), durable=True)
        await until(lambda: shop.agent_statistics("archive").behaviors["keep"].dead_lettered == 1)
        await desk.transport.purge(desk.streams.content, "plant.content.>")
        archive.willing = True
        (letter,) = await desk.dead_letters.ls()
        await desk.dead_letters.retry(letter.number)
        await until(lambda: archive.heard)
        assert archive.heard == [LARGE]


async def test_only_its_receiver_can_read_a_large_message(world: World, tmp_path: Path) -> None:
    def member(name: str, *agents: str, **options: object) -> Node:
        identity = world.identity(name, "agent", agents or (name,))
        return Node(identity=identity, content=tmp_path / "stores" / name, **options)  # type: ignore[arg-type]

    echo = Echo()
    async with member("hall", "echo", agents={"echo": echo}), member("desk") as desk, member("spy") as spy:
        answer = await desk.request(BytesValue(value=LARGE), BytesValue, to="echo")
        assert answer.value == LARGE[::-1]
        await desk.publish(BytesValue(value=LARGE[1:]))
        await until(lambda: echo.heard == [LARGE[1:]])

        store = await asyncio.to_thread(desk.content_door.station().store)
        trees = {tree.readers: tree for tree in store.trees() if tree.complete}
        assert set(trees) == {("echo",), ("desk",), ()}  # the request, its answer, and the event
        for readers in (("echo",), ("desk",)):
            with pytest.raises(ContentNotFound):
                async with spy.content.open(str(trees[readers].root)) as file:
                    await file.read()
