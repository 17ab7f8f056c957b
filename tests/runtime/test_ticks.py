"""Behaviors that run by the clock."""

from __future__ import annotations

import asyncio

import pytest

from agentbus import Agent, Context, Node, every, on_stop
from agentbus.errors import Refused
from agentbus.testing import Simulation
from harness.waiting import turns, until


def test_ticks_come_on_time_and_a_failed_one_costs_itself_only() -> None:
    ticks: list[float] = []

    class Clock(Agent):
        def __init__(self) -> None:
            self.count = 0

        @every(10.0)
        async def steady(self, ctx: Context) -> None:
            ticks.append(ctx.now())
            self.count += 1
            if self.count == 3:
                raise ValueError("boom")

        @every(7.0, immediately=True)
        async def slow(self, ctx: Context) -> None:
            await asyncio.sleep(20.0)

        @every(5.0, jitter=1.0)
        async def loose(self, ctx: Context) -> None:
            raise Refused("not now")

    async def scenario(sim: Simulation) -> None:
        start = sim.now()
        node = await sim.node("a", agents=[Clock()])
        await sim.sleep(61.0)
        assert [tick - start for tick in ticks] == pytest.approx([10, 20, 30, 40, 50, 60], abs=0.1)
        statistics = node.agent_statistics("clock")
        assert (statistics.restarts, statistics.state) == (0, "running")
        assert (statistics.behaviors["steady"].failed, statistics.behaviors["steady"].handled) == (1, 5)
        assert statistics.behaviors["slow"].handled in (2, 3)
        assert statistics.behaviors["loose"].errors >= 8
        assert statistics.behaviors["loose"].last_error == "Refused: not now"

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("remove", [False, True])
async def test_a_tick_that_runs_when_its_node_stops_may_finish(url: str, remove: bool) -> None:
    log: list[str] = []
    gate = asyncio.Event()

    class Clock(Agent):
        @every(0.001, immediately=True)
        async def tick(self, ctx: Context) -> None:
            log.append("begin")
            await gate.wait()
            log.append("end")

        @every(60.0)
        async def rare(self, ctx: Context) -> None:
            log.append("never")

        @on_stop
        async def stop(self, ctx: Context) -> None:
            log.append("stop")

    node = Node(url, agents=[Clock()])
    await node.start()
    await until(lambda: log)
    stopping = asyncio.ensure_future(node.remove("clock") if remove else node.stop())
    await turns()
    gate.set()
    await stopping
    assert log == ["begin", "end", "stop"]
    await node.stop()
