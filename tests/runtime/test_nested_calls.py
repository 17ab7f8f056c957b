"""A draining singleton or checkpointed agent does the work for which draining handlers wait, and no other work."""

import asyncio

import pytest

from agentbus import Agent, Message, cooperative, every, on, rpc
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


class Think(Message, package="tests.nested_calls"):
    pass


class Office(Agent):
    singleton = True

    @rpc(Call, Count)
    async def call(self, call, ctx):
        await asyncio.sleep(0.5)
        return await ctx.request(Think(), Count, to=call.to, timeout_s=30)

    @rpc(Think, Count, durable=True, concurrency=1)
    async def think(self, think, ctx):
        for name in "ab":
            await ctx.step(name, lambda: asyncio.sleep(0.4))
        return Count(node=ctx.node)


class ThinkRelay(Agent):
    @rpc(Think, Count)
    async def relay(self, think, ctx):
        return await ctx.request(think, Count, to="office", timeout_s=30)


@pytest.mark.parametrize(("to", "is_queued"), [("office", False), ("relay", False), ("office", True)])
def test_singleton_runs_the_turn_for_which_its_own_handler_waits(to, is_queued):
    async def scenario(sim):
        web = await sim.node("web", agents={"relay": ThinkRelay()})
        for name in "old", "new":
            await sim.node(name, agents={"office": Office()})
        async with asyncio.TaskGroup() as tasks:
            reply = tasks.create_task(web.request(Call(to=to), Count, to="office", timeout_s=30))
            if is_queued:  # This turn has the only slot when the stop begins.
                tasks.create_task(web.request(Think(), Count, to="office", timeout_s=30))
            await sim.sleep(0.6 if is_queued else 0.1)
            tasks.create_task(sim.stop("old"))
            await sim.sleep(0.5)
            other = tasks.create_task(web.request(Think(), Count, to="office", timeout_s=30))
        assert (reply.result().node, other.result().node) == ("old", "new")
        assert [line for line in sim.logs if line["level"] in ("warning", "error")] == []

    Simulation(seed=1).run(scenario)


class Depot(Office):
    @cooperative(Count, Count)
    async def count(self, count, ctx):
        await asyncio.sleep(0.4)
        return Count(node=ctx.node)

    @count.cost
    def effort(self, count):
        return 1.0


class Buyer(Agent):
    @rpc(Think, Count)
    async def buy(self, think, ctx):
        return await ctx.delegate(Count(), Count, deadline_s=30)


@pytest.mark.parametrize("stop_s", [0.1, 0.49])
def test_singleton_does_the_job_for_which_its_own_handler_waits(stop_s):
    async def scenario(sim):
        web = await sim.node("web", agents=[Buyer()])
        for name in "old", "new":
            await sim.node(name, agents={"office": Depot()})
        reply = asyncio.ensure_future(web.request(Call(to="buyer"), Count, to="office", timeout_s=30))
        await sim.sleep(stop_s)
        stopping = asyncio.ensure_future(sim.stop("old"))
        await sim.sleep(0.3)
        other = asyncio.ensure_future(web.delegate(Count(), Count, deadline_s=30))
        assert (await reply).node == "old"
        await stopping
        assert (await other).node == "new"

    Simulation(seed=1, signed=stop_s > 0.1).run(scenario)


@pytest.mark.parametrize("is_frozen", [True, False], ids=["frozen", "distant"])
@pytest.mark.parametrize("kind", [Desk, Till])
def test_agent_answers_its_own_handler_while_its_standby_is_slow(kind, is_frozen):
    async def scenario(sim):
        web = await sim.node("web", agents=[Relay()])
        for name in ("old", "new"):
            await sim.node(name, agents={"till": kind()})
        await sim.sleep(5)
        if is_frozen:
            sim.freeze("new")
            asyncio.get_running_loop().call_later(4, sim.thaw, "new")
        else:
            sim.link("new", "old", delay_s=(2, 2))
        reply = asyncio.ensure_future(web.request(Call(to="relay"), Count, to="till", timeout_s=4.8))
        await sim.sleep(0.1)
        await sim.stop("old")
        assert (await reply).node == "old"

    Simulation(seed=1).run(scenario)
