"""What one sender tells two behaviors of an agent begins in the order in which it was sent.

In virtual time, because a worker lets others go on after 2 ms.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any

from google.protobuf.wrappers_pb2 import Int64Value, StringValue

from agentbus import Agent, Context, Node, on, rpc
from harness.waiting import until
from tests.virtual_loop import run_virtually


class Tally(Agent):
    def __init__(self) -> None:
        self.count = 0
        self.asked: asyncio.Task[Int64Value] | None = None

    @on(StringValue)
    async def add(self, event: StringValue, ctx: Context) -> None:
        self.count += 1
        if event.value == "go on":
            await ctx.publish(StringValue())
            self.asked = asyncio.create_task(ctx.request(Int64Value(), Int64Value, to="tally"))

    @rpc(Int64Value, Int64Value)
    async def total(self, request: Int64Value, ctx: Context) -> Int64Value:
        return Int64Value(value=self.count)


def test_a_request_does_not_overtake_the_events_before_it() -> None:
    async def scenario() -> None:
        async with Node("memory://", agents=[Tally()]) as node:
            sent = 0
            for events in (1, 1, 2, 5):
                for _ in range(events):
                    await node.publish(StringValue())
                sent += events
                assert (await node.request(Int64Value(), Int64Value, to="tally")).value == sent

    run_virtually(scenario())


def test_a_request_does_not_overtake_an_event_that_comes_as_its_worker_ends() -> None:
    async def scenario() -> None:
        tally = Tally()
        async with Node("memory://", agents=[tally]) as node:
            await node.publish(StringValue(value="go on"))
            await until(lambda: tally.asked)
            assert tally.asked is not None
            assert (await tally.asked).value == 2

    run_virtually(scenario())


class Cell(Agent):
    def __init__(self) -> None:
        self.value = ""

    @rpc(StringValue, StringValue)
    async def write(self, request: StringValue, ctx: Context) -> StringValue:
        self.value = request.value
        return request

    @rpc(Int64Value, StringValue)
    async def read(self, request: Int64Value, ctx: Context) -> StringValue:
        return StringValue(value=self.value)


def test_requests_to_two_behaviors_begin_in_order_whichever_was_asked_first_before() -> None:
    async def scenario() -> None:
        async with Node("memory://", agents=[Cell()]) as node:

            def write(value: str) -> Coroutine[Any, Any, StringValue]:
                return node.request(StringValue(value=value), StringValue, to="cell")

            def read() -> Coroutine[Any, Any, StringValue]:
                return node.request(Int64Value(), StringValue, to="cell")

            for number in range(10):
                before, _ = await asyncio.gather(read(), write(f"{number} a"))
                assert before.value == ("" if number == 0 else f"{number - 1} b")
                _, after = await asyncio.gather(write(f"{number} b"), read())
                assert after.value == f"{number} b"

    run_virtually(scenario())
