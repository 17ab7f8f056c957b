"""Requests between the agents of one process."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from weakref import ref

import pytest
from google.protobuf.wrappers_pb2 import BytesValue, Int64Value, StringValue

from agentbus import Agent, Context, Node, on, rpc
from agentbus.approvals import Question, Settle
from agentbus.errors import Closed, NotConnected
from agentbus.transports.memory._transport import MemoryBroker, MemoryTransport
from harness.waiting import turns
from tests.virtual_loop import run_virtually

MARK: ContextVar[str] = ContextVar("MARK", default="none")


class Clerk(Agent):
    """Notes all that it gets, in order."""

    def __init__(self) -> None:
        self.heard: list[str] = []
        self.marks: list[str] = []

    @on(StringValue)
    async def hear(self, message: StringValue, ctx: Context) -> None:
        self.heard.append(message.value)

    @rpc(Int64Value, StringValue)
    async def tell(self, request: Int64Value, ctx: Context) -> StringValue:
        self.marks.append(MARK.get())
        self.heard.append(f"asked by {ctx.sender}, {ctx.hops}, {ctx.cause.partition(':')[0]}")
        return StringValue(value=",".join(self.heard))

    @rpc(BytesValue, BytesValue, concurrency=8)
    async def grow(self, request: BytesValue, ctx: Context) -> BytesValue:
        return BytesValue(value=request.value * 2)


class Front(Agent):
    """Passes requests on."""

    @rpc(Int64Value, StringValue)
    async def pass_on(self, request: Int64Value, ctx: Context) -> StringValue:
        return await ctx.request(request, StringValue, to="clerk")


class Keeper(Agent):
    """Keeps the context of its last request, as a task that it has begun would."""

    ctx: Context

    @rpc(Int64Value, StringValue)
    async def keep(self, request: Int64Value, ctx: Context) -> StringValue:
        self.ctx = ctx
        return StringValue()


def test_a_request_does_not_overtake_what_was_sent_before_it() -> None:
    """Runs in virtual time, because a behavior that has been busy for 2 ms lets other behaviors run."""

    async def scenario() -> None:
        async with Node("memory://", agents={"clerk": (clerk := Clerk())}) as node:
            for text in "abc":
                await node.send(StringValue(value=text), to="clerk")
            await node.request(Int64Value(), StringValue, to="clerk")
            await turns(3)
            assert [text[:5] for text in clerk.heard] == ["a", "b", "c", "asked"]

    run_virtually(scenario())


async def test_a_handler_runs_in_its_own_context_and_knows_what_led_to_it() -> None:
    async with Node("memory://", name="front-door", agents={"clerk": (clerk := Clerk()), "front": Front()}) as node:
        MARK.set("of the requester")
        await node.request(Int64Value(), StringValue, to="front")
        assert clerk.marks == ["none"]
        assert clerk.heard == ["asked by front, 1, front-door"]


async def test_what_decides_on_an_approval_does_not_run_in_the_context_of_the_requester() -> None:
    seen: list[str] = []

    def needs_approval(request: Int64Value) -> bool:
        seen.append(MARK.get())
        MARK.set("of the condition")
        return False

    class Heater(Agent):
        @rpc(Int64Value, Int64Value, approval="heat", when=needs_approval)
        async def heat(self, request: Int64Value, ctx: Context) -> Int64Value:
            return request

    class Desk(Agent):
        def ask_approval(self, question: Question, settle: Settle) -> Callable[[], None]:
            raise NotImplementedError

    async with Node("memory://", agents=[Desk(), Heater()]) as node:
        MARK.set("of the requester")
        await node.request(Int64Value(), Int64Value, to="heater")
    assert (seen, MARK.get()) == (["none"], "of the requester")


async def test_several_requests_of_one_turn_are_all_answered() -> None:
    async with Node("memory://", agents={"clerk": Clerk()}) as node:
        asked = [node.request(BytesValue(value=b"%d" % n), BytesValue, to="clerk") for n in range(200)]
        assert [reply.value for reply in await asyncio.gather(*asked)] == [b"%d" % n * 2 for n in range(200)]


@pytest.mark.slow
async def test_messages_that_the_broker_does_not_take_whole_arrive_within_a_process_too() -> None:
    transport = MemoryTransport(MemoryBroker(max_payload=1000))
    async with Node(transport=transport, agents={"clerk": Clerk()}) as node:
        for size in (500, 2000):
            reply = await node.request(BytesValue(value=bytes(size)), BytesValue, to="clerk")
            assert reply.value == bytes(2 * size)


@pytest.mark.extended
async def test_a_stopped_node_is_forgotten_by_those_that_have_asked_its_agents() -> None:
    async with Node("memory://") as asker:
        async with Node("memory://", agents={"clerk": Clerk()}) as host:
            await asker.request(BytesValue(value=b"a"), BytesValue, to="clerk")
        forgotten = ref(host)
        del host
        await turns()
        gc.collect()
        assert forgotten() is None


async def test_a_request_counts_as_a_frame_on_both_sides() -> None:
    async with Node("memory://") as asker, Node("memory://", agents={"clerk": Clerk()}) as host:
        before = host.statistics().frames_received
        for _ in range(3):
            await asker.request(BytesValue(value=b"a"), BytesValue, to="clerk")
        assert asker.statistics().frames_sent == 3
        assert host.statistics().frames_received - before == 3


def test_a_request_that_an_agent_makes_while_its_node_stops_ends() -> None:
    async def scenario() -> None:
        async with Node("memory://", agents={"clerk": Clerk()}):
            for after in range(30):  # turns of the event loop, more than a stop takes
                async with Node("memory://", agents={"keeper": (keeper := Keeper())}) as node:
                    await node.request(Int64Value(), StringValue, to="keeper")
                    stopping = asyncio.create_task(node.stop())
                    await turns(after)
                    with suppress(Closed, NotConnected):
                        async with asyncio.timeout(60):
                            await keeper.ctx.request(BytesValue(value=b"a"), BytesValue, to="clerk")
                    await stopping

    run_virtually(scenario())
