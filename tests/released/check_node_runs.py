"""A process of an earlier release is replaced under its node name by this version: ``make released``."""

import asyncio
from math import inf

import pytest

from agentbus import AllFailed, DeadlineExceeded, Node
from bench._harness.nats_server import NatsServer
from tests.cli.commands import line_with, python
from tests.runtime.test_node_runs import DEADLINE_S, Courier, Parcel, Receipt, request

from .check_last_release import LAST, package_of

PROGRAM = """
import asyncio, sys, time, agentbus
class Parcel(agentbus.Message, package="runs"):
    pass
class Receipt(agentbus.Message, package="runs"):
    epoch: int
class Courier(agentbus.Agent):
    @agentbus.cooperative(Parcel, Receipt)
    async def deliver(self, parcel, ctx):
        await asyncio.sleep(0.5)
        print("blocking", file=sys.stderr, flush=True)
        time.sleep(5)  # The caller probes the node after 3 s without a heartbeat.
        return Receipt(epoch=1)
    @deliver.cost
    def cost(self, parcel):
        return 1.0
agentbus.run(Courier(), url=sys.argv[1], name="bike")
"""


async def job(node):
    """Another process needs more than the default time to bid on a busy machine."""
    return await node.delegate(Parcel(), Receipt, deadline_s=DEADLINE_S, bid_window_s=2.0, patience_s=inf)


@pytest.mark.sampled
@pytest.mark.parametrize("commit", ["f4ffef15", LAST])
@pytest.mark.parametrize("call", [request, job])
@pytest.mark.parametrize("killed", [False, True])
async def test_released_process_is_awaited_exactly_while_it_lives(tmp_path, commit, call, killed):
    server, new = NatsServer(tmp_path).start(), Courier()
    release = {"PYTHONPATH": str(package_of(commit).parent)}
    try:
        async with python("-c", PROGRAM, server.url, cwd=tmp_path, env=release) as old, Node(server.url) as desk:
            await line_with(old.stderr, "node started")
            result = asyncio.create_task(call(desk))
            await line_with(old.stderr, "blocking")
            async with Node(server.url, name="bike", agents=[new]), asyncio.timeout(30):
                if killed:
                    old.kill()
                    with pytest.raises((AllFailed, DeadlineExceeded), match="its process is gone"):
                        await result
                else:
                    assert (await result).epoch == 1
        assert new.started == 0
    finally:
        server.stop(kill=True)
