"""Events share frames across loop iterations only while their node publishes in every iteration."""

import asyncio

import pytest
from google.protobuf.wrappers_pb2 import Int64Value

from agentbus import Agent, Node, on
from agentbus.messaging._pipeline._steady_traffic import MAX_ITERATIONS, STREAK
from agentbus.transports.memory._transport import MemoryBroker
from harness.waiting import turns, until

from .test_bus import ASK, numbers, side


@pytest.fixture
async def clock(monkeypatch):
    """Stops the clock that steady traffic reads. A test moves it by changing `clock.now`."""
    from agentbus.messaging._pipeline import _frame_sender, _steady_traffic

    class Clock:
        now = 0.0
        call_soon = asyncio.get_running_loop().call_soon

        def time(self):
            return self.now

    clock = Clock()
    monkeypatch.setattr(_frame_sender, "SteadyTraffic", lambda _, *rest: _steady_traffic.SteadyTraffic(clock, *rest))
    return clock


async def until_events_wait(a):
    """Publishes one event in each iteration until three of them wait. Returns the number of published events."""
    count = 0
    while count - a.bus.counters.messages_sent < 3:
        await asyncio.sleep(0)
        a.port.post(Int64Value(value=count), "", 0, "")
        count += 1
        assert count < 1000
    return count


async def test_steady_events_share_growing_frames_and_stay_in_order(clock):
    broker = MemoryBroker()
    async with side(broker, "a") as a, side(broker, "b") as b:
        heard = b.hear("city.ev.>")
        for number in range(6000):
            a.port.post(Int64Value(value=number), "", 0, "")
            await asyncio.sleep(0)
        await until(lambda: len(numbers(heard)) == 6000)
    assert numbers(heard) == list(range(6000))
    sizes = [len(inbound.frame.payloads) for inbound in heard]
    assert sizes[:STREAK] == [1] * STREAK
    assert max(sizes) == MAX_ITERATIONS
    assert all(len(each.frame.payloads) <= 1 + each.frame.sequence // STREAK for each in heard)


@pytest.mark.parametrize(("iterations", "iteration_s"), [(2, 0.0), (1, 0.01)], ids=["with gaps", "slow iterations"])
async def test_events_leave_at_once_unless_the_node_is_busy_publishing(clock, iterations, iteration_s):
    async with side(MemoryBroker(), "a") as a:
        for number in range(200):
            a.port.post(Int64Value(value=number), "", 0, "")
            assert a.bus.counters.messages_sent == number + 1
            clock.now += iteration_s
            await turns(iterations)


async def test_collected_events_leave_when_the_traffic_stops_and_a_lone_event_leaves_at_once(clock):
    async with side(MemoryBroker(), "a") as a:
        count = await until_events_wait(a)
        await turns(2)
        assert a.bus.counters.messages_sent == count
        a.port.post(Int64Value(), "", 0, "")
        assert a.bus.counters.messages_sent == count + 1


async def test_collected_events_leave_as_soon_as_a_blocked_loop_continues(clock):
    async with side(MemoryBroker(), "a") as a:
        count = await until_events_wait(a)
        clock.now += 5.0
        await turns(1)
        assert a.bus.counters.messages_sent == count
        a.port.post(Int64Value(), "", 0, "")
        assert a.bus.counters.messages_sent == count + 1


async def test_collected_events_leave_after_a_millisecond(clock):
    async with side(MemoryBroker(), "a") as a:
        for number in range(2000):
            a.port.post(Int64Value(), "", 0, "")
            assert number - a.bus.counters.messages_sent < 10
            clock.now += 0.0001
            await asyncio.sleep(0)
        assert a.bus.counters.frames_sent < 500


@pytest.mark.parametrize("kind", ["request", "request to any", "reply", "spread", "flush", "close"])
async def test_other_messages_leave_at_once_and_do_not_overtake_collected_events(clock, kind):
    broker = MemoryBroker()
    async with side(broker, "a") as a, side(broker, "b") as b:
        heard = b.hear("city.>")
        b.answer(ASK, ValueError("not today"))
        count = await until_events_wait(a)
        if kind.startswith("request"):
            asking = a.ask(alone=kind == "request to any")
            asking.send(None)
            asking.close()
        elif kind == "reply":
            a.port.reply("city.in.c.7", 1, Int64Value(), 1)
        elif kind == "spread":
            a.port.put_alone("city.ev.other", Int64Value(), 0, "")
        elif kind == "flush":
            flushing = a.transport.flush()
            flushing.send(None)
            flushing.close()
        else:
            a.bus.close()
        assert a.bus.counters.messages_sent == count + (kind not in ("flush", "close"))
        await until(lambda: len(numbers(heard)) >= count)
        assert numbers(heard)[:count] == list(range(count))


async def test_steady_events_on_many_topics_all_arrive_in_order_when_their_node_stops(url):
    seen = {}

    class Sink(Agent):
        @on(Int64Value)
        async def take(self, event, ctx):
            seen.setdefault(ctx.topic, []).append(event.value)

    async with Node(url, agents=[Sink()]):
        async with Node(url) as node:
            for number in range(1500):
                await asyncio.sleep(0)
                await node.publish(Int64Value(value=number), topic=f"t{number % 3}")
        await until(lambda: sum(map(len, seen.values())) == 1500)
    assert seen == {f"t{rest}": list(range(rest, 1500, 3)) for rest in range(3)}
