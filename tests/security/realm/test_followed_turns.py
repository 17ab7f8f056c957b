"""In a realm with identities, the host of a turn may announce new chunks, and agents and operators may listen."""

import asyncio

import pytest

from agentbus import Agent, Node, rpc
from agentbus._turns import _journal_reader
from tests.storage.turns.world import Ask, Part


@pytest.mark.slow
@pytest.mark.parametrize("role", ["agent", "operator"])
async def test_follower_is_woken_by_notices(world, role, monkeypatch):
    may_continue = asyncio.Event()

    class Speaker(Agent):
        @rpc(Ask, Part, durable=True)
        async def speak(self, ask, ctx):
            yield Part(text="first")
            await may_continue.wait()
            yield Part(text="second")

    monkeypatch.setattr(_journal_reader.JournalReader, "_pause_s", lambda _: 3600.0)
    async with (
        world.enroller(),
        Node(identity=world.identity("host", names=("speaker",)), agents=[Speaker()]) as host,
        Node(identity=world.identity("viewer", role, ())) as viewer,
        host.stream(Ask(), Part, to="speaker") as answer,
    ):
        await anext(answer)
        async with asyncio.timeout(30), viewer.follow(answer.id, Part) as parts:
            assert (await anext(parts)).text == "first"
            may_continue.set()
            assert [part.text async for part in parts] == ["second"]
