"""A partition that waits for its handover is not written in a loop while an outdated copy claims it too."""

import asyncio

import pytest

from agentbus import Message, on, rpc
from agentbus.entities import Entity, reminder
from agentbus.entities._placement import CopyView
from agentbus.testing import Simulation


class Chore(Message, package="contested"):
    key: str
    kind: str


class Chores(Entity):
    state = Chore

    @rpc(Chore, Chore, key="key")
    async def start(self, chore, ctx):
        if chore.kind == "event":
            await ctx.publish(chore, durable=True)
        elif chore.kind == "reminder":
            ctx.remind("work", chore, after_s=0.1)
        else:
            await asyncio.sleep(4.0)
        return chore

    @on(Chore, key="key")
    async def work(self, chore, ctx):
        await asyncio.sleep(4.0)

    @reminder(Chore)
    async def work_later(self, chore, ctx):
        await asyncio.sleep(4.0)


@pytest.mark.parametrize("kind", ["request", "event", "reminder"])
def test_contested_partition_is_not_committed_in_a_loop(kind, monkeypatch):
    async def writes(node):
        return (await node.transport.stream_state("KV_default_entity-chores")).last

    async def scenario(sim):
        sim.link(delay_s=(0.001, 0.001))
        await sim.node("a", agents=[Chores()])
        node = await sim.node("client")
        chores = [Chore(key=str(number), kind=kind) for number in range(8)]
        replies = asyncio.gather(*(node.request(chore, Chore, to="chores", timeout_s=60) for chore in chores))
        await sim.sleep(1.0)
        await sim.node("b", agents=[Chores()])
        stopping = asyncio.create_task(sim.stop("a"))
        before = await writes(node)
        with monkeypatch.context() as patch:
            patch.setattr(CopyView, "holder", lambda view, _: view.successor())
            await sim.sleep(2.0)
        assert 0 < await writes(node) - before < 500
        assert await replies == chores
        await stopping

    Simulation().run(scenario)
