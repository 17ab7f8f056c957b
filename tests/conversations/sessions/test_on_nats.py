"""Sessions on a real nats-server, with identities: large ones, and who may use them."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from agentbus import Agent, Context, on_start
from agentbus.conversations._chat_types import Said
from agentbus.conversations.sessions import delete_session, list_sessions, session
from agentbus.errors import Unauthorized
from harness.realm_servers import World


class Clerk(Agent):
    """An agent with sessions."""

    ctx: Context

    @on_start
    async def begin(self, ctx: Context) -> None:
        self.ctx = ctx


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    made = World(tmp_path)
    made.start()
    yield made
    made.stop()


@pytest.mark.slow
async def test_enrolled_agents_have_sessions_of_any_size(world: World) -> None:
    one, two = Clerk(), Clerk()
    said = [Said("user", f"{number} " * 50) for number in range(300)]
    large = Said("assistant", "é" * (1 << 20))
    async with (
        world.enroller(),
        world.node("one", {"clerk": one}, names=("clerk",)),
        world.node("two", {"clerk": two}, names=("clerk",)) as node,
    ):
        async with session(one.ctx, "anna / 🦊", limit=11 << 20) as conversation:
            for each in said:
                await conversation.add(each)
            for _ in range(5):
                await conversation.add(large)
        async with session(two.ctx, "anna / 🦊", limit=2 << 20, overflow="drop_oldest") as conversation:
            assert list(conversation.said) == [*said, *[large] * 5]
            await conversation.add(Said("user", "And now?"))
            assert list(conversation.said) == [Said("user", "And now?")]
        (found,) = await list_sessions(node.transport, two.ctx.realm)
        assert (found.agent, found.name) == ("clerk", "anna / 🦊")
        assert await delete_session(node.transport, two.ctx.realm, "clerk", found.name)
        assert await list_sessions(node.transport, two.ctx.realm) == ()
        assert "permission" not in node.transport.statistics().errors  # type: ignore[attr-defined]


async def test_a_realm_without_room_for_sessions_says_how_to_make_it(tmp_path: Path) -> None:
    world, clerk = World(tmp_path, buckets={"checkpoints": ("others.>",)}), Clerk()
    world.start()
    try:
        async with world.enroller(), world.node("one", {"clerk": clerk}, names=("clerk",)):
            with pytest.raises(Unauthorized, match=r"'one' may not keep sessions of the agent 'clerk'\. .* --bucket"):
                async with session(clerk.ctx, "anna"):
                    pass
    finally:
        world.stop()


@pytest.mark.slow
async def test_refused_deletion_names_the_identity_to_use(world: World) -> None:
    clerk = Clerk()
    async with world.enroller(), world.node("one", {"clerk": clerk}, names=("clerk",)) as host:
        async with session(clerk.ctx, "anna") as conversation:
            await conversation.add(Said("user", "Hello"))
        for role in ("agent", "operator", "observer"):
            async with world.node(f"other-{role}", role=role, names=()) as node:
                with pytest.raises(Unauthorized, match="enrolled with `--agent clerk`"):
                    await delete_session(node, "clerk", "anna")
        assert await delete_session(host, "clerk", "anna")
