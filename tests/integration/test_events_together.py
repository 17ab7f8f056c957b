"""Durable events that are published at once share acknowledgements. Each is stored once, and its place is its own."""

from __future__ import annotations

import asyncio

import pytest
from google.protobuf.wrappers_pb2 import Int64Value, StringValue

from agentbus import Agent, AgentBusError, Context, Node, on_stop
from agentbus.errors import Closed
from agentbus.messaging._encoding._serialization import Frame, decode_frame
from agentbus.transports._interface import StoredMessage
from harness.nats_server import NatsServer
from harness.waiting import until
from tests.integration.conftest import restarted

LANES = 50
LOG = "default.log"


async def publish(node: Node, each: int, first: int = 0) -> dict[int, int]:
    """Publishes the numbers from `first` on in `LANES` tasks, `each` in every one. The places of those that the stream
    has acknowledged, by number."""
    places: dict[int, int] = {}

    async def lane(number: int) -> None:
        for value in range(first + number * each, first + (number + 1) * each):
            try:
                stored = await node.publish(Int64Value(value=value), durable=True)
            except AgentBusError:
                continue  # it may be stored
            assert stored is not None
            places[value] = stored.sequence

    await asyncio.gather(*map(lane, range(LANES)))
    return places


async def kept(node: Node, last: int) -> dict[int, int]:
    """The places of all events up to `last` in the log, by number; fails if one is there twice."""
    messages: list[StoredMessage] = []
    following = await node.bus.transport.follow(node.streams.log, [f"{LOG}.>"], messages.append, after=0)
    await until(lambda: messages and messages[-1].sequence >= last)
    following.stop()
    frames = [decode_frame(message.body[2:]) for message in messages]
    found = {
        Int64Value.FromString(frame.payloads[0]).value: message.sequence
        for frame, message in zip(frames, messages, strict=True)
    }
    assert len(found) == len(messages)
    return found


async def test_events_are_stored_together_and_each_has_its_place(broker: NatsServer) -> None:
    async with Node(broker.url) as node:
        places = await publish(node, 20)
        assert node.bus.transport.together(f"{LOG}.a")._next > 0
        assert places == await kept(node, 20 * LANES)
        assert len(places) == 20 * LANES


async def test_each_event_has_its_place_while_other_nodes_publish(broker: NatsServer) -> None:
    async with Node(broker.url) as one, Node(broker.url) as two:
        places = await asyncio.gather(publish(one, 10), publish(two, 10, first=10 * LANES))
        assert places[0] | places[1] == await kept(one, 20 * LANES)


@pytest.mark.slow
async def test_a_broker_that_is_killed_loses_and_doubles_nothing(broker: NatsServer) -> None:
    async with Node(broker.url) as node:
        first = await publish(node, 2)
        publishing = asyncio.create_task(publish(node, 40, first=2 * LANES))
        bursts = node.bus.transport.together(f"{LOG}.a")
        await until(lambda: publishing.done() or bursts._next > 9)
        await restarted(broker)
        places = first | await publishing
        last = await node.publish(Int64Value(value=-1), durable=True, timeout_s=60.0)
        assert last is not None
        found = await kept(node, last.sequence)
        assert places.items() <= found.items()


async def test_who_hears_what_is_sent_hears_each_event(broker: NatsServer) -> None:
    async with Node(broker.url) as node:
        await publish(node, 2)
        heard: list[Frame] = []
        node.bus.hand_sealed_to(lambda _, frame: heard.append(frame))
        places = await publish(node, 2)
        assert len({frame.sequence for frame in heard}) == len(heard) == len(places) == 2 * LANES


async def test_an_event_that_is_stored_while_its_node_stops_has_its_place(broker: NatsServer) -> None:
    class Last(Agent):
        @on_stop
        async def wait(self, ctx: Context) -> None:
            await asyncio.wait((publishing,))

    async with Node(broker.url) as node:
        await node.add(Last())
        await node.publish(StringValue(), durable=True)
        publishing = asyncio.create_task(node.publish(Int64Value(), durable=True))
        await asyncio.sleep(0)  # it begins
    stored = await publishing
    assert stored is not None
    assert stored.sequence == 2


async def test_a_node_that_has_stopped_says_so_after_many_events(broker: NatsServer) -> None:
    async with Node(broker.url) as node:
        await node.publish(Int64Value(), durable=True)
        node.bus.transport.together(f"{LOG}.a").crowded = True
    with pytest.raises(Closed, match="create and start a new one"):
        await node.publish(Int64Value(), durable=True)


async def test_an_event_from_another_thread_leaves_the_node_to_its_own(broker: NatsServer) -> None:
    async with Node(broker.url) as node:
        stored = await asyncio.to_thread(lambda: asyncio.run(node.publish(Int64Value(), durable=True)))
        assert stored is not None
        assert not node.port.writers
