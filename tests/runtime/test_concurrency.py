"""How many messages a behavior handles at once, in which order, and what happens when its mailbox is full."""

from __future__ import annotations

import asyncio

import pytest
from google.protobuf.wrappers_pb2 import Int64Value, StringValue

from agentbus import Agent, Context, Node, on
from agentbus.errors import Busy
from examples.climate.v1.climate_pb2 import Alarm, Reading, TargetReply, TargetRequest
from harness.waiting import turns, until

from .agents import Gate, Thermostat, say


async def test_a_behavior_handles_in_order_and_one_at_a_time(url: str) -> None:
    gate, log = asyncio.Event(), []
    door = Gate(gate, log)
    async with Node(url, agents={"door": door}) as node, Node(url) as other:
        for number in range(500):
            await other.publish(Reading(room=str(number)), topic=f"t{number % 3}" if number % 2 else "")
            if number % 50 == 0:
                await turns(1)
        await until(lambda: door.running)
        assert door.most == 1
        gate.set()
        await until(lambda: node.agent_statistics("door").behaviors["event"].handled == 500)
        by_topic: dict[str, list[int]] = {}
        for entry in log:
            verb, number = entry.split()
            if verb == "begin":
                topic = f"t{int(number) % 3}" if int(number) % 2 else ""
                by_topic.setdefault(topic, []).append(int(number))
        assert all(numbers == sorted(numbers) for numbers in by_topic.values())
        assert sum(map(len, by_topic.values())) == 500
        assert door.most == 1


async def test_concurrency_n_runs_n_however_they_come(url: str) -> None:
    gate = asyncio.Event()
    door = Gate(gate)
    async with Node(url, agents={"door": door}) as node:
        asking = []
        for number in range(5):
            asking.append(asyncio.ensure_future(node.request(Int64Value(value=number), Int64Value, to="door")))
            await until(lambda number=number: door.running == min(3, number + 1))
        gate.set()
        assert [reply.value for reply in await asyncio.gather(*asking)] == list(range(5))
        assert door.most == 3
        gate.clear()
        asking = [asyncio.ensure_future(node.request(Int64Value(value=n), Int64Value, to="door")) for n in range(9)]
        await until(lambda: door.running == 3)
        gate.set()
        await asyncio.gather(*asking)
        assert door.most == 3
        await until(lambda: not node.cells["door"].tasks())


async def test_a_full_mailbox_answers_busy_and_counts(url: str) -> None:
    gate = asyncio.Event()
    async with Node(url, agents={"door": Gate(gate)}) as node:
        asking = [asyncio.ensure_future(node.request(say("0"), StringValue, to="door"))]
        await until(node.cells["door"].tasks)
        await turns()
        asking += [asyncio.ensure_future(node.request(say(str(n)), StringValue, to="door")) for n in range(1, 8)]
        await until(lambda: sum(one.done() for one in asking) == 4)
        gate.set()
        results = await asyncio.gather(*asking, return_exceptions=True)
        assert [getattr(result, "value", None) for result in results] == ["0", "1", "2", "3", None, None, None, None]
        assert all(isinstance(result, Busy) for result in results[4:])
        assert "door.one: its mailbox of 3 is full" in str(results[-1])
        counters = node.agent_statistics("door").behaviors["one"]
        assert (counters.received, counters.handled, counters.dropped) == (8, 4, 4)


async def test_drop_oldest_keeps_the_newest(url: str) -> None:
    gate, log = asyncio.Event(), []
    async with Node(url, agents={"door": Gate(gate, log)}) as node:
        await node.publish(Alarm(room="0"))
        await until(lambda: log)
        for number in range(1, 12):
            await node.publish(Alarm(room=str(number)))
            if number == 5:
                await node.bus.transport.flush()
        await until(lambda: node.agent_statistics("door").behaviors["newest"].received == 12)
        gate.set()
        await until(lambda: log[-1] == "end 11")
        counters = node.agent_statistics("door").behaviors["newest"]
        assert counters.dropped + counters.handled == 12
        begun = [entry for entry in log if entry.startswith("begin")]
        assert begun == ["begin 0", "begin 9", "begin 10", "begin 11"]


@pytest.mark.slow
async def test_a_handler_that_never_waits_leaves_the_loop_to_others(url: str) -> None:
    class Grinder(Agent):
        def __init__(self) -> None:
            self.done = 0

        @on(Reading)
        async def grind(self, reading: Reading, ctx: Context) -> None:
            until_s = ctx.now() + 0.001
            while ctx.now() < until_s:
                pass
            self.done += 1

    grinder = Grinder()
    async with Node(url, agents=[grinder]) as node, Node(url) as other:
        for _ in range(400):
            await other.publish(Reading())
        await until(lambda: grinder.done)
        seen = set()
        while grinder.done < 400:
            seen.add(grinder.done)
            await asyncio.sleep(0)
        assert len(seen) > 20
        assert node.agent_statistics("grinder").behaviors["grind"].busy_s > 0.3


@pytest.mark.slow
async def test_idle_agents_cost_no_task(url: str) -> None:
    before = len(asyncio.all_tasks())
    async with Node(url, agents={f"t{n}": Thermostat(n) for n in range(300)}) as node:
        assert len(asyncio.all_tasks()) <= before + 1
        await asyncio.gather(*(node.request(TargetRequest(), TargetReply, to=f"t{n}") for n in range(300)))
        await turns()
        assert len(asyncio.all_tasks()) <= before + 1
