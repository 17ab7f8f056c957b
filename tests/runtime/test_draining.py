"""A node that stops, or an agent that is removed, ends what runs and answers what waits."""

from __future__ import annotations

import asyncio

import pytest
from google.protobuf.wrappers_pb2 import Int64Value, StringValue
from structlog.testing import capture_logs

from agentbus import Agent, Context, Node, on, on_stop, rpc
from agentbus.errors import AgentNotFound, Busy, Closed, DeadlineExceeded, HandlerFailed, NoResponders
from agentbus.messaging._encoding._inbound_message import Inbound
from agentbus.messaging._encoding._serialization import full_name
from agentbus.testing import Simulation
from examples.climate.v1.climate_pb2 import Reading, TargetReply, TargetRequest
from harness.waiting import turns, until
from tests.virtual_loop import run_virtually
from tests.wire import wire

from .agents import Gate, Thermostat, say


async def test_drain_finishes_what_runs_and_answers_what_waits_with_busy(url: str) -> None:
    gate, log = asyncio.Event(), []
    async with Node(url) as asker:
        node = Node(url, agents={"door": Gate(gate, log)})
        await node.start()
        asking = [asyncio.ensure_future(asker.request(say(str(n)), StringValue, to="door")) for n in range(3)]
        await until(lambda: node.agent_statistics("door").queued == 2)
        stopping = asyncio.ensure_future(node.stop())
        await until(lambda: asking[1].done() and asking[2].done())
        assert not asking[0].done()
        gate.set()
        await stopping
        results = await asyncio.gather(*asking, return_exceptions=True)
        assert results[0] == say("0")
        assert all(isinstance(result, Busy) and "is stopping" in str(result) for result in results[1:])
        assert log == ["begin 0", "end 0", "stop, 0 running"]
        with pytest.raises(NoResponders):
            await asker.request(say("late"), StringValue, to="door")


async def test_drain_handles_the_events_that_wait(url: str) -> None:
    gate, log = asyncio.Event(), []
    gate.set()
    async with Node(url) as other:
        node = Node(url, agents={"door": Gate(gate, log)})
        await node.start()
        for number in range(50):
            await other.publish(Reading(room=str(number)))
        await until(lambda: log)
        await node.stop()
        assert log[-1] == "stop, 0 running"
        assert [entry for entry in log if entry.startswith("end")] == [f"end {number}" for number in range(50)]


def test_drain_drops_events_that_wait_too_long_and_cuts_no_handler_within_its_time() -> None:
    log: list[str] = []

    class Slow(Agent):
        @on(Int64Value)
        async def event(self, number: Int64Value, ctx: Context) -> None:
            log.append(f"begin {number.value}")
            await asyncio.sleep(0.3)
            log.append(f"end {number.value}")

        @rpc(StringValue, StringValue)
        async def ask(self, request: StringValue, ctx: Context) -> StringValue:
            await asyncio.sleep(0.9)
            return request

    async def scenario(sim: Simulation) -> None:
        a, b = await sim.node("a", agents=[Slow()]), await sim.node("b")
        asking = asyncio.ensure_future(b.request(say("x"), StringValue, to="slow"))
        for number in range(10):  # the first goes alone, the others share a frame
            await b.publish(Int64Value(value=number))
        await sim.sleep(0.01)
        began = sim.now()
        await a.stop()
        assert sim.now() - began <= 1.0
        assert await asking == say("x")
        assert log == ["begin 0", "end 0", "begin 1", "end 1"]
        counters = a.agent_statistics("slow").behaviors["event"]
        assert (counters.received, counters.handled, counters.dropped) == (10, 2, 8)

    Simulation(seed=1).run(scenario)


async def test_a_handler_that_outlasts_the_drain_is_cut_and_nothing_is_left(url: str) -> None:
    gate, log = asyncio.Event(), []
    before = asyncio.all_tasks()
    async with Node(url) as asker:
        node = Node(url, agents={"door": Gate(gate, log)}, drain_s=0.05)
        await node.start()
        for number in range(5):
            await asker.publish(Reading(room=f"e{number}"))
        asking = asyncio.ensure_future(asker.request(say("r"), StringValue, to="door"))
        await until(lambda: len(log) == 2)
        await node.stop()
        with pytest.raises(HandlerFailed, match="stopped meanwhile"):
            await asking
        assert sorted(log[:2]) == ["begin e0", "begin r"]
        assert sorted(log[2:4]) == ["cut e0", "cut r"]
        assert log[4:] == ["stop, 0 running"]
        counters = node.agent_statistics("door").behaviors["event"]
        assert counters.received == counters.handled + counters.failed + counters.dropped == 5
    await turns()
    assert asyncio.all_tasks() == before


async def test_failures_while_a_node_stops_are_reported_and_restart_nobody(url: str) -> None:
    gate = asyncio.Event()

    class Late(Agent):
        @on(Reading)
        async def hear(self, reading: Reading, ctx: Context) -> None:
            await gate.wait()
            raise ValueError("late")

    with capture_logs() as logs:
        async with Node(url, agents=[Late()]) as node:
            await node.publish(Reading())
            await until(node.cells["late"].tasks)
            stopping = asyncio.ensure_future(node.stop())
            await turns()
            gate.set()
            await stopping
            assert node.agent_statistics("late").restarts == 0
            assert node.agent_statistics("late").behaviors["hear"].failed == 1
    assert [entry["decision"] for entry in logs if entry["event"] == "behavior failed"] == ["stopping"]


async def test_one_agent_can_be_removed(url: str) -> None:
    gate, log = asyncio.Event(), []
    async with Node(url, agents={"door": Gate(gate, log), "hall": Thermostat()}) as node:
        asking = [asyncio.ensure_future(node.request(say(str(n)), StringValue, to="door")) for n in range(2)]
        await until(lambda: node.agent_statistics("door").queued == 1)
        removing = asyncio.ensure_future(node.remove("door"))
        with pytest.raises(Busy):
            await asking[1]
        gate.set()
        await removing
        assert (await asking[0]).value == "0"
        assert log[-1] == "stop, 0 running"
        with pytest.raises(NoResponders):
            await node.request(say("x"), StringValue, to="door")
        for call in (lambda: node.remove("door"),):
            with pytest.raises(AgentNotFound, match="hosts no agent 'door'"):
                await call()
        assert (await node.request(TargetRequest(), TargetReply)).celsius == 21.0


async def test_a_request_that_comes_while_an_agent_says_goodbye_is_answered(url: str) -> None:
    leaving, gate = asyncio.Event(), asyncio.Event()

    class Leaving(Thermostat):
        @on_stop
        async def stop(self, ctx: Context) -> None:
            leaving.set()
            await gate.wait()

    async with Node(url) as node, wire(url) as bare:
        await node.add(Leaving(), name="hall")
        offer = node.cells["hall"].workers["tell_target"].offer  # what a message under way comes to
        answers = bare.hear("late")
        await bare.flush()
        removing = asyncio.ensure_future(node.remove("hall"))
        await leaving.wait()
        offer(Inbound.foreign_of("default.to.hall.x", b"", "late", None, full_name(TargetRequest), 0.0))
        gate.set()
        await removing
        await until(lambda: answers)
        assert "Busy" in answers[0].headers.values()


def test_abort_is_a_crash_nothing_is_answered_and_no_hook_runs(url: str) -> None:
    async def scenario() -> None:
        gate, log = asyncio.Event(), []
        async with Node(url) as asker:
            node = Node(url, agents={"door": Gate(gate, log)})
            await node.start()
            asking = asyncio.ensure_future(asker.request(say("x"), StringValue, to="door", timeout_s=0.1))
            await until(lambda: log)
            await node.abort()
            with pytest.raises(DeadlineExceeded):
                await asking
            assert log == ["begin x", "cut x"]
        unborn = Node(url)
        await unborn.abort()
        with pytest.raises(Closed):
            await unborn.start()

    run_virtually(scenario())
