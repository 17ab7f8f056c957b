"""An agent whose handler fails is started again, or given up: what becomes of its state, its messages and its node."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from google.protobuf.struct_pb2 import Value
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, Node, Supervision, on, on_start, on_stop, rpc
from agentbus.errors import AgentStopped, Busy, Closed, HandlerFailed, NoResponders, Refused
from agentbus.messaging._encoding._serialization import AgentFailed
from agentbus.testing import Simulation
from examples.climate.v1.climate_pb2 import Reading, TargetReply, TargetRequest
from harness.waiting import until

from .agents import RESUME, Gate, Starter, Thermostat, say


class Fragile(Agent):
    """Fails when told; notes the lives it has."""

    supervision = Supervision()

    def __init__(self, lives: list[Fragile], stops: list[Fragile] | None = None) -> None:
        self.lives = lives
        self.stops = stops if stops is not None else []
        self.seen: list[str] = []

    @on_start
    async def begin(self, ctx: Context) -> None:
        self.lives.append(self)

    @on_stop
    async def over(self, ctx: Context) -> None:
        self.stops.append(self)

    @on(Reading)
    async def hear(self, reading: Reading, ctx: Context) -> None:
        self.seen.append(reading.room)
        if reading.room.startswith("boom"):
            raise ValueError(reading.room)
        if reading.room == "no":
            raise Refused("no")

    @rpc(StringValue, StringValue)
    async def echo(self, request: StringValue, ctx: Context) -> StringValue:
        return request


async def test_a_defect_gives_a_fresh_instance_and_keeps_the_mailbox(url: str) -> None:
    lives: list[Fragile] = []
    stops: list[Fragile] = []
    first = Fragile(lives, stops)
    async with Node(url, agents={"f": first}) as node:
        for room in ("a", "boom", "b", "c"):
            await node.publish(Reading(room=room))
        await until(lambda: len(lives) == 2 and first.seen == ["b", "c"])
        assert lives == [first, first], "it stays the same object, with a fresh state"
        assert stops == [first]
        statistics = node.agent_statistics("f")
        assert (statistics.state, statistics.restarts) == ("running", 1)
        counters = statistics.behaviors["hear"]
        assert (counters.received, counters.handled, counters.failed) == (4, 3, 1)
        assert counters.last_error == "ValueError: boom"
        assert (await node.request(say("x"), StringValue, to="f")).value == "x"


async def test_an_error_of_the_world_restarts_nobody(url: str) -> None:
    lives: list[Fragile] = []
    async with Node(url, agents={"f": Fragile(lives)}) as node:
        for room in ("no", "no", "a"):
            await node.publish(Reading(room=room))
        await until(lambda: lives[0].seen == ["no", "no", "a"])
        counters = node.agent_statistics("f").behaviors["hear"]
        assert (counters.refused, counters.failed, counters.handled) == (2, 0, 1)
        assert len(lives) == 1


async def test_an_error_without_words_harms_nobody(url: str) -> None:
    class Mute(Exception):
        def __str__(self) -> str:
            raise RuntimeError("no words")

        __repr__ = __str__

    async with Node(url) as node:
        await node.add(Thermostat(error=Mute()), name="hall", supervision=RESUME)
        for _ in range(3):
            with pytest.raises(HandlerFailed, match="Mute"):
                await node.request(TargetRequest(), TargetReply, to="hall")
        assert node.agent_statistics("hall").behaviors["tell_target"].failed == 3


def test_supervision_gives_an_agent_up_after_three_restarts_in_a_minute() -> None:
    lives: list[Fragile] = []

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents={"f": Fragile(lives), "hall": Thermostat()})
        failures: list[AgentFailed] = []

        class Watch(Agent):
            @on(AgentFailed)
            async def note(self, event: AgentFailed, ctx: Context) -> None:
                failures.append(event)

        await node.add(Watch())
        for number in range(3):
            await node.publish(Reading(room=f"boom {number}"))
            await sim.until(lambda number=number: len(lives) == number + 2)
            await sim.sleep(1.1)
        assert node.agent_statistics("f").restarts == 3
        for room in ("fine", "boom 3", "waits"):  # the first goes at once, the others share a frame
            await node.publish(Reading(room=room))
        await sim.until(lambda: node.agent_statistics("f").state == "failed")
        with pytest.raises(NoResponders):
            await node.request(say("x"), StringValue, to="f")
        assert (await node.request(TargetRequest(), TargetReply, to="hall")).celsius == 21.0
        assert [failure.decision for failure in failures] == ["restart", "restart", "restart", "stop"]
        assert (failures[0].agent, failures[0].behavior, failures[0].error_type) == ("f", "hear", "ValueError")
        counters = node.agent_statistics("f").behaviors["hear"]
        assert counters.received == counters.handled + counters.failed + counters.dropped == 6
        assert not node.cells["f"].tasks()
        await node.remove("f")
        await node.add(Fragile(lives), name="f")
        assert (await node.request(say("x"), StringValue, to="f")).value == "x"

    Simulation(seed=1).run(scenario)


def test_failures_that_are_rare_restart_for_ever() -> None:
    lives: list[Fragile] = []

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents={"f": Fragile(lives)})
        for number in range(10):
            await node.publish(Reading(room="boom"))
            await sim.until(lambda number=number: len(lives) == number + 2)
            await sim.sleep(25.0)
        assert node.agent_statistics("f").state == "running"

    Simulation(seed=1).run(scenario)


def test_restarts_wait_longer_and_longer_and_requests_wait_with_them() -> None:
    lives: list[Fragile] = []

    async def scenario(sim: Simulation) -> None:
        policy = Supervision(max_restarts=5, backoff_s=1.0)
        node = await sim.node("a")
        await node.add(Fragile(lives), name="f", supervision=policy)
        waits = []
        for number in range(3):
            start = sim.now()
            await node.publish(Reading(room="boom"))
            await sim.until(lambda number=number: node.agent_statistics("f").restarts == number + 1)
            assert (await node.request(say("x"), StringValue, to="f", timeout_s=9.0)).value == "x"
            waits.append(sim.now() - start)
        assert waits == pytest.approx([0.0, 1.0, 2.0], abs=0.1)

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("then", ["stop", "escalate"])
async def test_the_last_agent_given_up_or_an_escalation_ends_the_node(url: str, then: Any) -> None:
    agents = {"f": Fragile([])} if then == "stop" else {"f": Fragile([]), "hall": Thermostat()}
    async with Node(url, agents={}) as node:
        for name, agent in agents.items():
            await node.add(agent, name=name, supervision=Supervision(max_restarts=0, then=then))
        running = asyncio.ensure_future(node.run())
        await node.publish(Reading(room="boom"))
        with pytest.raises(AgentStopped, match="failed more than 0 times in 60 s, last with ValueError: boom"):
            await asyncio.wait_for(running, 5.0)
        with pytest.raises(Closed, match="not running"):
            await node.publish(Reading())


async def test_requests_that_wait_for_an_agent_that_is_given_up_are_answered(url: str) -> None:
    gate = asyncio.Event()

    class Doomed(Gate):
        supervision = Supervision(max_restarts=0)

        @on(Value)
        async def fail(self, value: Value, ctx: Context) -> None:
            raise ValueError("boom")

    async with Node(url, agents={"door": Doomed(gate), "hall": Thermostat()}) as node:
        asking = [asyncio.ensure_future(node.request(say(str(n)), StringValue, to="door")) for n in range(3)]
        await until(lambda: node.agent_statistics("door").queued == 2)
        await node.send(Value(), to="door")
        results = await asyncio.gather(*asking, return_exceptions=True)
        assert [type(result) for result in results] == [HandlerFailed, Busy, Busy]
        assert "the agent was stopped meanwhile" in str(results[0])
        assert "the agent was given up" in str(results[1])


async def test_a_restart_waits_for_what_it_cut_off_before_it_stops_the_old_instance(url: str) -> None:
    log: list[str] = []

    class Tidy(Agent):
        supervision = Supervision()

        @rpc(StringValue, StringValue)
        async def hold(self, request: StringValue, ctx: Context) -> StringValue:
            log.append("held")
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(0.01)
                log.append("let go")
            return request

        @on(Reading)
        async def boom(self, reading: Reading, ctx: Context) -> None:
            raise ValueError("boom")

        @on_start
        async def start(self, ctx: Context) -> None:
            log.append("start")

        @on_stop
        async def stop(self, ctx: Context) -> None:
            log.append("stop")

    async with Node(url, agents={"t": Tidy()}) as node:
        asking = asyncio.ensure_future(node.request(say("x"), StringValue, to="t"))
        await until(lambda: "held" in log)
        await node.publish(Reading())
        with pytest.raises(Busy, match="restarted meanwhile: try again") as raised:
            await asking
        assert raised.value.retryable
        await until(lambda: log.count("start") == 2)
        assert log == ["start", "held", "let go", "stop", "start"]


async def test_stopping_in_the_middle_of_a_restart_stops_once(url: str) -> None:
    log: list[str] = []
    async with Node(url) as node:
        await node.add(Starter([], log), supervision=Supervision(backoff_s=5.0))
        for _ in range(2):
            with pytest.raises(HandlerFailed):
                await node.request(say("boom"), StringValue, to="starter")
            await until(lambda: node.agent_statistics("starter").restarts)
        await until(lambda: node.agent_statistics("starter").state == "restarting")
        waiting = asyncio.ensure_future(node.request(say("x"), StringValue, to="starter"))
        await until(lambda: node.agent_statistics("starter").queued)
        await node.stop()
        with pytest.raises((Busy, Closed)):
            await waiting
    assert log == ["init", "start", "stop", "init", "start", "stop"]
