"""A node is spoken to from other threads and event loops: what is said there is said in the node's own loop."""

from __future__ import annotations

import asyncio
from threading import Thread
from typing import Any

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, Node, cooperative, on, rpc
from agentbus.errors import Closed, NoResponders
from examples.hello.v1.hello_pb2 import HelloReply, HelloRequest
from harness.waiting import until


class Shop(Agent):
    def __init__(self) -> None:
        self.heard: list[str] = []

    @on(StringValue)
    async def hear(self, word: StringValue, ctx: Context) -> None:
        self.heard.append(word.value)

    @on(StringValue, durable="shop")
    async def keep(self, word: StringValue, ctx: Context) -> None:
        self.heard.append(word.value)

    @rpc(StringValue, StringValue)
    async def tell(self, word: StringValue, ctx: Context) -> StringValue:
        return word

    @cooperative(HelloRequest, HelloReply)
    async def greet(self, request: HelloRequest, ctx: Context) -> HelloReply:
        return HelloReply(text="hello")

    @greet.cost
    def effort(self, request: HelloRequest) -> float:
        return 1.0


async def test_each_verb_works_in_another_threads_loop(url: str) -> None:
    shop = Shop()

    async def speak(node: Node) -> list[Any]:
        await node.publish(StringValue(value="published"))
        await node.publish(StringValue(value="stored"), durable=True)
        await node.send(StringValue(value="sent"), to="shop")
        reply = await node.request(StringValue(value="asked"), StringValue, to="shop")
        (answer,) = await node.gather(StringValue(value="all"), StringValue, at_most=1)
        greeting = await node.delegate(HelloRequest(name="x"), HelloReply)
        with pytest.raises(NoResponders):
            await node.request(StringValue(), StringValue, to="nobody")
        return [reply.value, answer.message.value, greeting.text]

    async with Node(url, agents=[shop]) as node:
        said = await asyncio.to_thread(asyncio.run, speak(node))
        assert said == ["asked", "all", "hello"]
        await until(lambda: sorted(shop.heard) == ["published", "sent", "stored"])


async def test_a_question_may_be_made_in_a_thread_for_the_nodes_loop(url: str) -> None:
    async with Node(url, agents=[Shop()]) as node:
        loop = asyncio.get_running_loop()

        def ask() -> StringValue:
            asked = asyncio.run_coroutine_threadsafe(node.request(StringValue(value="x"), StringValue, to="shop"), loop)
            return asked.result(60.0)

        assert (await asyncio.to_thread(ask)).value == "x"


def test_a_node_whose_loop_has_ended_says_so(url: str) -> None:
    async def begin() -> Node:
        node = Node(url)
        await node.start()
        return node

    node = asyncio.run(begin())

    async def speak() -> None:
        with pytest.raises(Closed, match="Start a node in this loop"):
            await node.publish(StringValue())

    asyncio.run(speak())


def test_a_loop_may_go_on_in_another_thread(url: str) -> None:
    """As where a program without asyncio starts a node, and leaves the loop to a thread then."""
    loop, shop = asyncio.new_event_loop(), Shop()

    async def begin() -> Node:
        node = Node(url, agents=[shop])
        await node.start()
        return node

    async def speak(node: Node) -> str:
        await node.publish(StringValue(value="published"))
        reply = await node.request(StringValue(value="asked"), StringValue, to="shop")
        await until(lambda: shop.heard == ["published"])
        await node.stop()
        return reply.value

    node = loop.run_until_complete(begin())
    thread = Thread(target=loop.run_forever, daemon=True)
    thread.start()
    try:
        assert asyncio.run_coroutine_threadsafe(speak(node), loop).result(30.0) == "asked"
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
