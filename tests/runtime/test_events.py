"""Events: which behaviors hear them, what becomes of those that can't be read, and where a circle of them ends."""

from __future__ import annotations

import asyncio

from google.protobuf.struct_pb2 import Value
from structlog.testing import capture_logs

from agentbus import Agent, Context, Node, on
from examples.climate.v1.climate_pb2 import Alarm, Reading
from harness.waiting import until
from tests.wire import framed, wire

from .agents import Gate, Listener, say


async def test_events_reach_all_who_listen_by_topic(url: str) -> None:
    one, two = Listener(), Listener()
    async with Node(url, agents={"a": one}) as node, Node(url, agents={"b": two}) as other:
        await node.publish(Reading(room="1"), topic="hall.north")
        await other.publish(Reading(room="2"), topic="attic")
        await node.publish(Reading(room="3"))
        await node.publish(Reading(room="4"), topic="hall.a.b")
        expected = {("hall", "1"), ("all", "1"), ("all", "2"), ("all", "3"), ("all", "4")}
        await until(lambda: len(one.heard) == len(two.heard) == 5)
        assert set(one.heard) == set(two.heard) == expected


async def test_send_reaches_one_agent_and_its_rpc_without_an_answer(url: str) -> None:
    one, two, gate = Listener(), Listener(), asyncio.Event()
    gate.set()
    door = Gate(gate)
    async with Node(url, agents={"a": one, "b": two, "door": door}) as node:
        await node.send(Reading(room="x"), to="b")
        await node.send(say("quiet"), to="door")
        await node.send(Value(), to="door")
        await until(lambda: "end quiet" in door.log and node.statistics().unhandled == 1)
        assert sorted(two.heard) == [("all", "x"), ("hall", "x")]
        assert one.heard == []


async def test_a_method_that_hears_two_things_counts_them_apart(url: str) -> None:
    heard: list[str] = []

    class Both(Agent):
        @on(Reading, topic="a")
        @on(Reading, topic="b")
        @on(Alarm)
        async def hear(self, message: Reading | Alarm, ctx: Context) -> None:
            heard.append(f"{type(message).__name__} {ctx.topic}".strip())

    async with Node(url, agents={"both": Both()}) as node:
        for message, topic in [(Reading(), "a"), (Reading(), "b"), (Reading(), "c"), (Alarm(), "")]:
            await node.publish(message, topic=topic)
        await until(lambda: len(heard) == 3)
        assert sorted(heard) == ["Alarm", "Reading a", "Reading b"]
        behaviors = node.agent_statistics("both").behaviors
        assert {name: counters.handled for name, counters in behaviors.items()} == {
            "hear[examples.climate.v1.Reading, topic a]": 1,
            "hear[examples.climate.v1.Reading, topic b]": 1,
            "hear[examples.climate.v1.Alarm]": 1,
        }


async def test_events_that_can_not_be_read_are_counted_and_the_rest_handled(url: str) -> None:
    listener = Listener()
    subject = "default.ev.examples-climate-v1-Reading"
    async with Node(url, agents={"l": listener}) as node, wire(url) as bare:
        bare.transport.send(subject, b"\xff\xff")
        bare.transport.send(subject, b"[]", "", {"Content-Type": "application/json"})
        bare.transport.send(subject, b'{"room": "json"}', "", {"Content-Type": "application/json"})
        await until(lambda: node.agent_statistics("l").behaviors["all"].handled == 1)
        counters = node.agent_statistics("l").behaviors["all"]
        assert (counters.received, counters.malformed, counters.failed) == (3, 2, 0)
        assert listener.heard == [("all", "json")]


async def test_malformed_bytes_are_logged_once_a_second_and_counted(url: str) -> None:
    with capture_logs() as logs:
        async with Node(url, agents={"l": Listener()}) as node, wire(url) as bare:
            for _ in range(50):
                bare.transport.send("default.ev.examples-climate-v1-Reading", b"\x00\x09")
            await until(lambda: node.statistics().malformed == 50)
            bare.transport.send("default.ev.examples-climate-v1-Reading", framed(Reading()))
            await until(lambda: node.agent_statistics("l").behaviors["all"].handled == 1)
    assert sum(entry["event"] == "malformed message dropped" for entry in logs) == 1


async def test_two_agents_that_answer_each_others_events_end_at_the_hop_limit(url: str) -> None:
    class Echo(Agent):
        def __init__(self, mine: type[Reading] | type[Alarm]) -> None:
            self.hops: list[int] = []

        @on(Reading, topic="loop")
        async def again(self, reading: Reading, ctx: Context) -> None:
            self.hops.append(ctx.hops)
            await ctx.publish(Alarm(), topic="loop")

        @on(Alarm, topic="loop")
        async def and_again(self, alarm: Alarm, ctx: Context) -> None:
            await ctx.publish(Reading(), topic="loop")

    echo = Echo(Reading)
    async with Node(url, agents={"a": echo}, max_hops=20) as one, Node(url, max_hops=20) as two:
        await two.publish(Reading(), topic="loop")
        counters = lambda: one.agent_statistics("a").behaviors  # noqa: E731
        await until(lambda: counters()["again"].errors + counters()["and_again"].errors == 1)
        assert echo.hops == list(range(0, 21, 2))
        failed = next(counter for counter in counters().values() if counter.errors)
        assert (failed.refused, failed.failed) == (1, 0)
        assert failed.last_error.startswith("HopLimitExceeded")
        assert one.agent_statistics("a").restarts == 0
