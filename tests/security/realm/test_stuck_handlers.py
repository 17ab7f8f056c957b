"""With identities, another copy handles the event of a stuck handler, and replay protection does not refuse it."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from agentbus import Agent, Context, Message, Node, on
from agentbus.security import Identity
from harness.realm_servers import Worlds
from harness.waiting import until

from .test_healing_fleet import HOSTED


class Letter(Message, package="post"):
    pass


@pytest.mark.slow
async def test_signed_event_of_a_stuck_handler_goes_to_another_copy(worlds: Worlds) -> None:
    started: list[str] = []

    class Clerk(Agent):
        @on(Letter, durable="letters", stuck_after_s=1)
        async def stamp(self, letter: Letter, ctx: Context) -> None:
            started.append(ctx.node)
            if len(started) == 1:
                await asyncio.Event().wait()

    world = worlds()
    async with world.enroller(), AsyncExitStack() as stack:
        identities = [Identity(world.credentials(name, names=(*HOSTED, "clerk", name))) for name in ("ann", "bob")]
        nodes = [Node(identity=identity, agents=[Clerk()], healing=True) for identity in identities]
        for node in nodes:
            await stack.enter_async_context(node)
        await until(lambda: all(sum(peer.id.name == "clerk" for peer in node.peers.alive()) == 2 for node in nodes))
        await nodes[0].publish(Letter(), durable=True)
        await until(lambda: len(started) == 2)
    assert sorted(started) == ["ann", "bob"]
