"""Two processes that share a node name, under the permissions of a realm with identities."""

import asyncio

import pytest

from agentbus import AllFailed, Node
from agentbus.security import Identity
from harness.waiting import until
from tests.runtime.test_node_runs import DEADLINE_S, Courier, Parcel, Receipt, job

pytestmark = pytest.mark.slow


async def test_old_process_finishes_its_job_and_its_end_is_noticed_beside_a_new_process(world):
    credentials = world.credentials("bike", "agent", ("courier",))
    courier = Courier()
    async with world.node("desk", names=()) as desk, Node(identity=Identity(credentials), agents=[courier]) as old:
        result = asyncio.create_task(job(desk))
        await until(lambda: courier.started)
        async with Node(identity=Identity(credentials)), world.node("shop", names=()) as shop:
            courier.finish.set()
            assert (await result).epoch == old.epoch
            result = asyncio.create_task(shop.delegate(Parcel(), Receipt, deadline_s=DEADLINE_S, bid_window_s=2.0))
            await until(lambda: courier.bids == 2)
            await old.stop()
            with pytest.raises(AllFailed, match="since its bid"):
                await asyncio.wait_for(result, 30)
    assert courier.started == 1
