"""What one sender says on one subject arrives in the order it was said, spread or not."""

from __future__ import annotations

import pytest
from google.protobuf.wrappers_pb2 import Int64Value, StringValue

from agentbus import Agent, Context, Node, on, on_start, rpc
from examples.hello.v1.hello_pb2 import HelloRequest
from harness.waiting import until

from .agents import say


class Ear(Agent):
    def __init__(self) -> None:
        self.heard: list[str] = []

    @on(HelloRequest)
    async def hear(self, request: HelloRequest, ctx: Context) -> None:
        self.heard.append(request.name)


async def test_a_spread_event_does_not_overtake() -> None:
    ear = Ear()
    async with Node("memory://spread-order", agents=[ear]) as node:
        for name in "abcd":
            await node.publish(HelloRequest(name=name))
        await node.publish(HelloRequest(name="e"), spread=True)
        await node.publish(HelloRequest(name="f"))
        await until(lambda: len(ear.heard) == 6)
    assert "".join(ear.heard) == "abcdef"


@pytest.mark.parametrize("spread", [False, True])
async def test_order_holds_whatever_caused_a_message_and_however_it_travels(url: str, spread: bool) -> None:
    heard: list[int] = []

    class Ear(Agent):
        @on(Int64Value)
        async def hear(self, number: Int64Value, ctx: Context) -> None:
            heard.append(number.value)

    class Mouth(Agent):
        @on_start
        async def start(self, ctx: Context) -> None:
            self.first = ctx

        @rpc(StringValue, StringValue)
        async def say(self, request: StringValue, ctx: Context) -> StringValue:
            for number in range(10):
                speaker = ctx if number % 3 and not spread else self.first
                await speaker.publish(Int64Value(value=number), spread=spread and number % 3 == 0)
            return request

    async with Node(url, agents=[Ear(), Mouth()]) as node:
        await node.request(say("go"), StringValue, to="mouth")
        await until(lambda: len(heard) == 10)
        assert heard == list(range(10))
