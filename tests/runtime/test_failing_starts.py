"""An agent that can't be built, or whose start fails or hangs, is tried again, and then given up."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, Node, Supervision, on_start
from agentbus.errors import AgentStopped, Closed, HandlerFailed, NoResponders, Refused
from agentbus.testing import Simulation
from examples.climate.v1.climate_pb2 import TargetReply, TargetRequest
from harness.waiting import turns, until

from .agents import QUICK, Starter, Thermostat, say


async def cancel(task: asyncio.Future[Any]) -> None:
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


async def test_an_agent_that_fails_to_start_is_built_again(url: str) -> None:
    log: list[str] = []
    async with Node(url) as node:
        await node.add(Starter([ValueError("1"), Refused("2"), MemoryError("3")], log), supervision=QUICK)
        assert (await node.request(say("x"), StringValue, to="starter")).value == "x"
        assert log == ["init", "start", "init", "start", "init", "init", "start"]
        assert node.agent_statistics("starter").restarts == 3


async def test_an_agent_that_never_starts_is_said_to_whoever_added_it(url: str) -> None:
    async with Node(url) as node:
        with pytest.raises(AgentStopped, match="could not start: ValueError: 3") as caught:
            await node.add(Starter([ValueError(str(n)) for n in range(9)], []), name="s", supervision=QUICK)
        assert isinstance(caught.value.__cause__, ValueError)
        assert node.cells == {}
        await node.add(Thermostat(), name="s")
        running = asyncio.ensure_future(node.run())
        await turns()
        assert not running.done(), "who added it was told; the node goes on"
        assert (await node.request(TargetRequest(), TargetReply, to="s")).celsius == 21.0
        await cancel(running)


async def test_a_node_whose_agent_cannot_start_does_not_start(url: str) -> None:
    class Hopeless(Starter):
        supervision = QUICK

    node = Node(url, agents={"s": Hopeless([ValueError("x")] * 9, [])})
    with pytest.raises(AgentStopped, match="agent 's' could not start"):
        await node.start()
    with pytest.raises(Closed, match="Create a new node"):
        await node.start()


def test_a_start_that_hangs_is_a_failure() -> None:
    class Hangs(Agent):
        supervision = Supervision(max_restarts=0, start_s=2.0)

        @on_start
        async def hang(self, ctx: Context) -> None:
            await asyncio.Event().wait()

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("n")
        began = sim.now()
        with pytest.raises(AgentStopped, match="could not start"):
            await node.add(Hangs())
        assert sim.now() - began == pytest.approx(2.0)

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize(
    "failures", [[ValueError("x")] * 9, [MemoryError("x") for _ in range(9)]], ids=["on_start", "__init__"]
)
async def test_an_agent_that_cannot_be_built_again_is_given_up(url: str, failures: list[Exception]) -> None:
    later: list[Exception] = []
    async with Node(url, agents={"hall": Thermostat()}) as node:
        await node.add(Starter(later, []), name="s", supervision=QUICK)
        later.extend(failures)
        with pytest.raises(HandlerFailed, match="boom"):
            await node.request(say("boom"), StringValue, to="s")
        await until(lambda: node.agent_statistics("s").state == "failed")
        with pytest.raises(NoResponders):
            await node.request(say("x"), StringValue, to="s")


async def test_an_agent_that_is_given_up_runs_its_stop_hooks_when_it_is_removed(url: str) -> None:
    log: list[str] = []
    async with Node(url, agents={"hall": Thermostat()}) as node:
        await node.add(Starter([], log), name="s", supervision=Supervision(max_restarts=0))
        with pytest.raises(HandlerFailed, match="boom"):
            await node.request(say("boom"), StringValue, to="s")
        await until(lambda: node.agent_statistics("s").state == "failed")
        await node.remove("s")
        assert log == ["init", "start", "stop"]
