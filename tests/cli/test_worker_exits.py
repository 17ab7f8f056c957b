"""``agentbus run --workers`` with handlers that call ``sys.exit(0)``."""

import asyncio

import pytest
from google.protobuf.wrappers_pb2 import BoolValue, Int64Value, StringValue

from agentbus import Node
from agentbus.errors import AllFailed
from tests.cli.workers import WAIT_S, command

FARM = """
import asyncio, sys
from google.protobuf.wrappers_pb2 import BoolValue, Int64Value, StringValue
from agentbus import Agent, cooperative, on

async def leave():
    sys.exit(0)

class Farm(Agent):
    @cooperative(Int64Value, Int64Value)
    async def work(self, number, ctx):
        await asyncio.create_task(leave())

    @work.cost
    def cost(self, number):
        return 1

    @on(BoolValue, durable="farm", max_deliver=1)
    async def order(self, order, ctx):
        await leave()

    @on(StringValue)
    async def finish(self, text, ctx):
        await leave()
"""


@pytest.mark.extended
async def test_workers_are_restarted_after_failed_work_but_not_after_a_deliberate_exit(tmp_path, server, realm):
    (tmp_path / "farm.py").write_text(FARM)
    words = ("farm:Farm", "--workers", "2", "--url", server.url, "--realm", realm)
    async with command(*words, cwd=tmp_path) as running, Node(server.url, realm=realm) as node:
        await running.workers()
        await node.publish(BoolValue(), durable=True, timeout_s=WAIT_S)
        await running.workers(3)

        with pytest.raises(AllFailed, match=r"sys.exit|workers have died"):
            await node.delegate(Int64Value(), Int64Value, deadline_s=WAIT_S)
        await running.workers(4)

        async with asyncio.timeout(WAIT_S):
            while not running.reading.done():  # A worker that is still restarting misses the event.
                await node.publish(StringValue())
                await asyncio.wait([running.reading], timeout=0.2)
        assert await running.ended() == 0
