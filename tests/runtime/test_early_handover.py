"""A stopping node hands over its idle agents while the handlers of other agents still run."""

import asyncio

import pytest

from agentbus import Agent, Message, on_stop, rpc
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation


class Count(Message, package="tests.early_handover"):
    number: int = 0
    takes_s: float = 0.0


def till(stops, is_singleton):
    class Till(CheckpointedAgent):
        singleton = is_singleton
        number = 0

        def snapshot(self) -> Count:
            return Count(number=self.number)

        def restore(self, state: bytes) -> None:
            self.number = Count.FromString(state).number

        @rpc(Count, Count)
        async def count(self, count, ctx):
            await asyncio.sleep(count.takes_s)
            self.number += 1
            return Count(number=self.number)

        @on_stop
        async def close(self, ctx):
            stops.append(ctx.node)

    return Till()


class Slow(Agent):
    @rpc(Count, Count)
    async def work(self, count, ctx):
        await asyncio.sleep(40)
        return await ctx.request(count, Count, to="till")


@pytest.mark.slow
@pytest.mark.parametrize("is_singleton", [True, False])
@pytest.mark.parametrize("takes_s", [0, 8])
def test_agent_ends_when_it_is_idle_and_has_a_successor(is_singleton, takes_s):
    stops = []

    async def scenario(sim):
        await sim.node("old", agents=[Slow(), till(stops, is_singleton)], drain_s=60)
        web = await sim.node("web")
        slow = asyncio.ensure_future(web.request(Count(), Count, to="slow", timeout_s=90))
        first = asyncio.ensure_future(web.request(Count(takes_s=takes_s), Count, to="till", timeout_s=90))
        await sim.sleep(1)
        stopping = asyncio.ensure_future(sim.stop("old"))
        await sim.sleep(3)
        assert stops == []
        await sim.node("new", agents=[till(stops, is_singleton)])
        second = await web.request(Count(), Count, to="till", timeout_s=10)
        assert [each.number for each in (await first, second, await slow)] == [1, 2, 3]
        await stopping
        assert stops == ["old"]

    Simulation(seed=1, signed=True).run(scenario)


def test_deployment_of_a_checkpointed_agent_logs_no_warning():
    async def scenario(sim):
        kind = type(till([], False))
        await sim.node("old", agents=[kind()])
        web = await sim.node("web")
        replies = asyncio.gather(*(web.request(Count(takes_s=0.2), Count) for _ in range(5)))
        await sim.sleep(0.1)
        await sim.node("new", agents=[kind()])
        await sim.sleep(10)
        await sim.stop("old")
        await sim.sleep(70)
        assert sorted(each.number for each in await replies) == [1, 2, 3, 4, 5]
        assert [line for line in sim.logs if line["level"] in ("warning", "error")] == []

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("removes", [False, True])
def test_stop_logs_the_handlers_that_it_cancels(removes):
    async def scenario(sim):
        old = await sim.node("old", agents=[Slow()])
        web = await sim.node("web")
        reply = asyncio.gather(web.request(Count(), Count, timeout_s=90), return_exceptions=True)
        await sim.sleep(1)
        await (old.remove("slow") if removes else old.stop())
        await reply
        [line] = [line for line in sim.logs if "drain time" in line["event"]]
        assert (line["behaviors"], line["count"]) == (["work"], 1)

    Simulation(seed=1).run(scenario)


def test_first_request_without_a_name_waits_for_the_standby():
    async def scenario(sim):
        for name in "old", "new":
            await sim.node(name, agents=[till([], True)])
        web = await sim.node("web")
        first = asyncio.ensure_future(web.request(Count(takes_s=2), Count))
        await sim.sleep(0.1)
        stopping = asyncio.ensure_future(sim.stop("old"))
        await sim.sleep(0.1)
        assert [(await web.request(Count(), Count)).number, (await first).number] == [2, 1]
        await stopping

    Simulation(seed=1, signed=True).run(scenario)
