"""The marker of a deleted session outlasts every revision that a killed server could restore."""

import pytest

from agentbus import Agent, rpc
from agentbus.conversations import Ask, Part
from agentbus.conversations.sessions import delete_session, session
from agentbus.conversations.sessions._open_and_list import key_of
from agentbus.storage import Bucket
from tests.entities.journal import simulated

DAY_S = 86400


class Clerk(Agent):
    @rpc(Ask, Part)
    async def chat(self, ask, ctx):
        async with session(ctx, "ann", keep_s=int(ask.text) * DAY_S):
            return Part()


@pytest.mark.parametrize("days", [[2], [90], [90, 2]])
@simulated
async def test_marker_stays_as_long_as_any_revision_could(sim, days):
    node = await sim.node("a", agents=[Clerk()])
    for each in days:
        await node.request(Ask(text=str(each)), Part, to="clerk")
    await sim.sleep(1)
    assert await delete_session(node, "clerk", "ann")
    bucket = await Bucket.open(node, "checkpoints")
    await sim.skip(max(days) * DAY_S - 60)
    assert await bucket.revision(key_of("clerk", "ann"))
    await sim.skip(120)
    assert not await bucket.revision(key_of("clerk", "ann"))
