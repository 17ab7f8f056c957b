"""A request that expires in the queue fails on time, with an error that names the queue and `concurrency`."""

import asyncio

import pytest
from google.protobuf.wrappers_pb2 import DoubleValue as Seconds

from agentbus import Agent, DeadlineExceeded, rpc
from agentbus.testing import Simulation

QUEUE_ERROR = "waited in the queue of 'reader'.*concurrency="


class Reader(Agent):
    def __init__(self):
        self.started = 0

    @rpc(Seconds, Seconds, concurrency=1, join=lambda chunks: chunks[0])
    async def read(self, seconds, ctx):
        self.started += 1
        await asyncio.sleep(seconds.value)
        yield seconds


async def stream(node, seconds=10.0, **limits):
    async with node.stream(Seconds(value=seconds), Seconds, **limits) as answer:
        return [chunk.value async for chunk in answer]


async def request(node):
    return await node.request(Seconds(), Seconds)


async def occupied(sim, reader, busy_s):
    """Return a caller's node, and the task that occupies the only handler."""
    await sim.node("host", agents=[reader])
    node = await sim.node("web")
    first = asyncio.create_task(stream(node, busy_s))
    await sim.until(lambda: reader.started)
    return node, first


@pytest.mark.parametrize(
    ("call", "limits", "busy_s", "fails_s"),
    [
        (stream, {}, 320.0, 300.0),
        (stream, {}, 300.03, 300.0),
        (stream, {"timeout_s": 7.0}, 20.0, 7.0),
        (stream, {"idle_s": 7.0}, 20.0, 7.0),
        (request, {}, 300.5, 300.0),
        (request, {}, 320.0, 305.0),
    ],
)
def test_queued_request_fails_on_time_and_never_starts(call, limits, busy_s, fails_s):
    async def scenario(sim):
        node, first = await occupied(sim, reader := Reader(), busy_s)
        sent_s = sim.now()
        with pytest.raises(DeadlineExceeded, match=QUEUE_ERROR):
            await call(node, **limits)
        assert fails_s <= sim.now() - sent_s < fails_s + 1.1
        await first
        await sim.sleep(1)
        assert reader.started == 1

    Simulation(seed=1).run(scenario)


def test_stream_that_starts_just_in_time_is_served():
    async def scenario(sim):
        node, first = await occupied(sim, Reader(), 299.9)
        assert await stream(node) == [10.0]
        await first

    Simulation(seed=1).run(scenario)


def test_slow_handler_is_not_blamed_on_the_queue():
    async def scenario(sim):
        node, first = await occupied(sim, Reader(), 2.0)
        with pytest.raises(DeadlineExceeded) as raised:
            await stream(node, timeout_s=7.0)
        assert "queue" not in str(raised.value)
        await first

    Simulation(seed=1).run(scenario)
