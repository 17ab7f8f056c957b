"""Streaming replies that last: cancellation at `yield`, readers that stall, queues, and stops. In virtual time."""

import asyncio
from contextlib import aclosing, suppress
from itertools import count

import pytest
from google.protobuf.wrappers_pb2 import BytesValue, Int64Value, StringValue

from agentbus import Agent, DeadlineExceeded, HandlerFailed, Node, Supervision, rpc
from agentbus.errors import DefinitionError
from agentbus.messaging._ports._reply_stream_reader import WINDOW
from agentbus.middleware import deadline
from agentbus.testing import Simulation
from harness.nats_server import NatsServer

ASK = StringValue()


def writer(generate, **options):
    class Writer(Agent):
        supervision = Supervision()

        @rpc(StringValue, Int64Value, **options)
        async def write(self, ask, ctx):
            async with aclosing(generate()) as numbers:
                async for number in numbers:
                    yield Int64Value(value=number)

    return Writer()


async def endless():
    for number in count():
        yield number


def stream(node, **options):
    return node.stream(ASK, Int64Value, to="writer", **options)


def logged(sim, words):
    return [entry for entry in sim.logs if words in entry["event"]]


def counters(node):
    return node.agent_statistics("writer").behaviors["write"]


@pytest.mark.parametrize("how", ["leave", "timeout_s", "middleware"])
def test_a_generator_at_yield_is_cancelled(how):
    seen = []

    class Writer(Agent):
        supervision = Supervision()

        @rpc(StringValue, Int64Value, middleware=(deadline(1.0),) if how == "middleware" else ())
        async def write(self, ask, ctx):
            async with asyncio.TaskGroup() as group:
                group.create_task(asyncio.Event().wait())
                try:
                    while True:
                        yield Int64Value()
                except BaseException as error:
                    seen.append(type(error))
                    raise

    async def scenario(sim):
        node = await sim.node("a", agents=[Writer()])
        async with stream(node, timeout_s=1.0 if how == "timeout_s" else None):
            await sim.sleep(0.5 if how == "leave" else 2.0)
        await sim.sleep(1.0)
        assert seen == [asyncio.CancelledError]
        assert (counters(node).failed, node.agent_statistics("writer").restarts) == (0, 0)

    Simulation(seed=1).run(scenario)


def test_a_task_group_in_a_nested_generator_is_no_failure_when_the_reader_leaves():
    async def generate():
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.Event().wait())
            while True:
                yield 1

    async def scenario(sim):
        node = await sim.node("a", agents=[writer(generate)])
        async with stream(node):
            await sim.sleep(1.0)
        await sim.sleep(1.0)
        assert (counters(node).failed, counters(node).expired) == (0, 1)

    Simulation(seed=1).run(scenario)


def test_a_generator_handles_its_own_timeout_while_its_reader_is_slow():
    class Writer(Agent):
        @rpc(StringValue, Int64Value)
        async def write(self, ask, ctx):
            try:
                async with asyncio.timeout(1.0):
                    for number in count():
                        yield Int64Value(value=number)
            except TimeoutError:
                yield Int64Value(value=-1)
                yield Int64Value(value=-2)

    async def scenario(sim):
        node = await sim.node("a", agents=[Writer()])
        async with stream(node) as answer:
            await sim.sleep(2.0)
            assert [part.value async for part in answer] == [*range(WINDOW), -1, -2]

    Simulation(seed=1).run(scenario)


@pytest.mark.slow
async def test_a_large_chunk_is_not_lost_to_a_timeout_of_its_generator(tmp_path):
    class Writer(Agent):
        @rpc(StringValue, BytesValue)
        async def write(self, ask, ctx):
            with suppress(TimeoutError):
                async with asyncio.timeout(0.0):
                    yield BytesValue(value=bytes(2 << 20))
            yield BytesValue(value=b"end")

    server = NatsServer(tmp_path).start()
    try:
        node = Node(server.url, agents=[Writer()], content=tmp_path / "content")
        async with node, node.stream(ASK, BytesValue, to="writer") as answer:
            assert [len(part.value) async for part in answer] == [2 << 20, 3]
    finally:
        server.stop()


def test_a_failed_task_of_a_generator_reaches_the_reader():
    async def fail():
        await asyncio.sleep(1.0)
        raise ValueError("the source is gone")

    class Writer(Agent):
        @rpc(StringValue, Int64Value)
        async def write(self, ask, ctx):
            async with asyncio.TaskGroup() as group:
                group.create_task(fail())
                while True:
                    yield Int64Value()

    async def scenario(sim):
        node = await sim.node("a", agents=[Writer()])
        async with stream(node) as answer:
            await sim.sleep(2.0)
            with pytest.raises(HandlerFailed, match="ExceptionGroup"):
                [part async for part in answer]
        assert counters(node).failed == 1

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("swallows", [False, True])
def test_a_stop_ends_an_open_stream_with_a_retryable_error(swallows):
    class Writer(Agent):
        @rpc(StringValue, Int64Value)
        async def write(self, ask, ctx):
            with suppress(*([asyncio.CancelledError] if swallows else [])):
                while True:
                    yield Int64Value()

    async def scenario(sim):
        await sim.node("a", agents=[Writer()], drain_s=1.0)
        async with stream(await sim.node("b")) as answer:
            await anext(answer)
            await sim.stop("a")
            with pytest.raises(HandlerFailed, match="stopped") as caught:
                [part async for part in answer]
        assert caught.value.retryable

    Simulation(seed=1).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("options", "limit_s"), [({}, 600.0), ({"unread_s": 45.0}, 45.0)])
def test_an_unread_stream_is_reported_and_then_ended(options, limit_s):
    async def scenario(sim):
        node = await sim.node("a", agents=[writer(endless, **options)])
        async with stream(await sim.node("b")) as answer:
            await sim.sleep(29.0)
            assert not logged(sim, "not read")
            await sim.sleep(limit_s - 30.0)
            assert [entry["reader"] for entry in logged(sim, "not read")] == ["b"]
            assert not counters(node).expired
            await sim.sleep(2.0)
            assert (counters(node).expired, counters(node).failed) == (1, 0)
            assert [(await anext(answer)).value for _ in range(WINDOW)] == list(range(WINDOW))
            with pytest.raises(DeadlineExceeded, match="unread_s"):
                await anext(answer)

    Simulation(seed=1).run(scenario)


def test_a_slow_reader_is_not_taken_for_one_that_reads_nothing():
    async def scenario(sim):
        node = await sim.node("a", agents=[writer(endless, unread_s=40.0)])
        async with stream(node) as answer:
            for number in range(8):
                assert (await anext(answer)).value == number
                await sim.sleep(20.0)
            assert not counters(node).expired
        assert not logged(sim, "not read")

    Simulation(seed=1).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("options", "warnings"), [({"unread_s": None}, 1), ({"durable": True}, 0)])
def test_a_reader_may_pause_for_any_time_without_the_limit(options, warnings):
    async def generate():
        for number in range(3 * WINDOW):
            yield number

    async def scenario(sim):
        node = await sim.node("a", agents=[writer(generate, **options)])
        async with stream(node) as answer:
            await sim.sleep(700.0)
            assert [part.value async for part in answer] == list(range(3 * WINDOW))
        assert len(logged(sim, "not read")) == warnings

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("options", [{"unread_s": 0}, {"unread_s": "1"}, {"unread_s": 5.0, "durable": True}])
def test_unread_s_is_checked(options):
    with pytest.raises(DefinitionError, match="unread_s"):
        writer(endless, **options)


@pytest.mark.slow
@pytest.mark.parametrize("key", [None, lambda ask: ask.value])
@pytest.mark.parametrize("apart_s", [0.0, 0.5])
def test_exhausted_concurrency_is_reported_once_a_minute(key, apart_s):
    class Slow(Agent):
        @rpc(StringValue, StringValue, concurrency=2, key=key)
        async def work(self, ask, ctx):
            await asyncio.sleep(100.0)
            return ask

    async def scenario(sim):
        node = await sim.node("a", agents=[Slow()])
        calls = []
        for name in "abc":
            await sim.sleep(apart_s)
            calls.append(asyncio.create_task(node.request(StringValue(value=name), StringValue, timeout_s=300.0)))
        await sim.sleep(4.9)
        assert not logged(sim, "`concurrency`")
        await sim.sleep(0.2)
        assert [(entry["behavior"], entry["concurrency"]) for entry in logged(sim, "`concurrency`")] == [("work", 2)]
        await sim.sleep(59.0)
        assert len(logged(sim, "`concurrency`")) == 1
        await asyncio.gather(*calls)
        assert len(logged(sim, "`concurrency`")) == 2

    Simulation(seed=1).run(scenario)


def test_short_waits_and_waits_for_a_key_are_not_blamed_on_concurrency():
    class Slow(Agent):
        @rpc(StringValue, StringValue, key=lambda ask: ask.value)
        async def keyed(self, ask, ctx):
            await asyncio.sleep(4.0)
            return ask

        @rpc(Int64Value, Int64Value)
        async def plain(self, ask, ctx):
            await asyncio.sleep(1.0)
            return ask

    async def scenario(sim):
        node = await sim.node("a", agents=[Slow()])

        async def ask_often():
            for _ in range(10):
                await node.request(Int64Value(), Int64Value)

        await asyncio.gather(*(node.request(ASK, StringValue) for _ in range(4)), ask_often(), ask_often())
        assert not logged(sim, "`concurrency`")

    Simulation(seed=1).run(scenario)


async def test_the_error_of_a_task_group_names_the_exception_of_its_task():
    async def fail():
        raise OSError("the feed is down")

    async def generate():
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())
            yield 1

    async with Node("memory://group", agents=[writer(generate)]) as node:
        with pytest.raises(HandlerFailed, match="OSError: the feed is down"):
            async with stream(node) as reply:
                _ = [number async for number in reply]
