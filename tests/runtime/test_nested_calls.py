"""A draining singleton or checkpointed agent answers the requests for which draining handlers wait, and no others."""

import asyncio

import pytest

from agentbus import Agent, Message, every, on, rpc
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation

pytestmark = pytest.mark.slow


class Call(Message, package="tests.nested_calls"):
    to: str = ""


class Count(Message, package="tests.nested_calls"):
    node: str = ""


class Desk(Agent):
    singleton = True

    def __init__(self, *, ticks=False):
        self.ticks = ticks
        self.answers = []

    @rpc(Call, Count)
    async def call(self, call, ctx):
        await asyncio.sleep(0.5)
        self.answers.append((await ctx.request(Count(), Count, to=call.to, timeout_s=30)).node)
        return Count(node=self.answers[-1])

    @rpc(Count, Count)
    async def count(self, count, ctx):
        await asyncio.sleep(1)
        return Count(node=ctx.node)

    @on(Call, durable="till")
    async def event(self, call, ctx):
        await self.call(call, ctx)

    @every(10)
    async def tick(self, ctx):
        if self.ticks:
            await self.call(Call(to="relay"), ctx)


class Till(Desk, CheckpointedAgent):
    def snapshot(self) -> bytes:
        return b""

    def restore(self, state: bytes) -> None:
        pass

    @rpc(Count, Count, read_only=True)  # A transaction could not start before its caller has ended.
    async def count(self, count, ctx):
        return await super().count(count, ctx)


class OrdinaryTill(Till):
    singleton = False


class Relay(Agent):
    @rpc(Count, Count, concurrency=8)
    async def relay(self, count, ctx):
        return await ctx.request(count, Count, to="till", timeout_s=30)


@pytest.mark.parametrize("hosts", [{"a": "xy"}, {"a": "x", "b": "y"}])
@pytest.mark.parametrize("kind", [Desk, Till])
def test_singletons_that_call_each_other_finish_their_handlers(kind, hosts):
    async def scenario(sim):
        for node, names in {**hosts, "new": "xy"}.items():
            await sim.node(node, agents={name: kind() for name in names})
        web = await sim.node("web")
        replies = asyncio.gather(*(web.request(Call(to=other), Count, to=name) for name, other in ("xy", "yx")))
        await sim.sleep(0.1)
        await asyncio.gather(*map(sim.stop, hosts))
        assert {each.node for each in await replies} == set(hosts)

    Simulation(seed=1, signed=True).run(scenario)


@pytest.mark.parametrize(
    ("work", "end"), [("request", "stop"), ("event", "stop"), ("timer", "stop"), ("request", "remove")]
)
@pytest.mark.parametrize("kind", [Desk, Till, OrdinaryTill])
def test_agent_answers_its_own_handler_and_leaves_other_requests_to_its_successor(kind, work, end):
    async def scenario(sim):
        web = await sim.node("web", agents=[Relay()])
        old = await sim.node("old", agents={"till": (agent := kind(ticks=work == "timer"))})
        async with asyncio.TaskGroup() as tasks:
            if work == "request":
                tasks.create_task(web.request(Call(to="relay"), Count, to="till"))
            elif work == "event":
                await web.publish(Call(to="relay"), durable=True)
            await sim.until(old.cells["till"].tasks)
            tasks.create_task(sim.node("new", agents={"till": kind()}))
            await sim.sleep(0.1)
            tasks.create_task(old.stop() if end == "stop" else old.remove("till"))
            await sim.sleep(0.1)
            others = await asyncio.gather(
                *(web.request(Count(), Count, to=to, timeout_s=5) for to in ("till", "relay"))
            )
        assert (agent.answers, [each.node for each in others]) == (["old"], ["new", "new"])
        assert [line for line in sim.logs if line["level"] in ("warning", "error")] == []

    Simulation(seed=1).run(scenario)
