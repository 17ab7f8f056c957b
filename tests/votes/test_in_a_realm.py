"""A clerk, its standby and a voter in a realm with identities, on a real broker."""

from __future__ import annotations

import asyncio

import pytest

from agentbus.errors import AgentBusError
from agentbus.ledger import Folder, InBucket
from agentbus.votes import Clerk, enacts, propose
from harness.realm_servers import World
from tests.votes.city import CHARTER, KEYS, LOG, SIGNERS, Member, Undo, Use, cast, only_open, witnesses

pytestmark = pytest.mark.slow


@pytest.fixture
def world(tmp_path):
    made = World(tmp_path)
    made.start()
    yield made
    made.stop()


async def test_a_standby_clerk_takes_over_in_a_realm_with_identities(world, tmp_path):
    paid = asyncio.Queue()

    class Treasurer(Member):
        @enacts(Undo, replay=False)
        async def pay(self, decision, ctx):
            paid.put_nowait(decision.number)

    def clerk(under="clerk"):
        return Clerk(CHARTER, InBucket("checkpoints", under=under, max_bytes=256 << 20), LOG)

    async with (
        world.enroller(),
        world.node("one", names=("clerk",)) as one,
        world.node("two", names=("clerk",)) as two,
        world.node("hall", names=("north", *SIGNERS)) as hall,
    ):
        for name, witness in witnesses(lambda name: Folder(tmp_path / name, sync=False)).items():
            await hall.add(witness, name=name)
        await hall.add(Treasurer("north"), name="north")
        with pytest.raises(AgentBusError, match="under='clerk'"):
            await one.add(clerk(under="other"))
        await one.add(clerk())
        assert (await propose(hall, CHARTER, Undo(), key=KEYS["north"])).number == 0
        assert await paid.get() == 0
        await two.add(clerk())
        waiting = asyncio.create_task(propose(hall, CHARTER, Use(version=7), key=KEYS["north"]))
        proposed = await only_open(hall)
        await cast(hall, proposed, "east")
        await one.abort()
        await cast(hall, proposed, "south")
        decision = await waiting
        assert (decision.number, set(decision.votes)) == (1, {"north", "east", "south"})
