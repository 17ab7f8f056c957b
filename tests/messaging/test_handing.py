"""Messages on ``memory://`` travel as bytes, as they do on NATS."""

from __future__ import annotations

import pytest
from google.protobuf.wrappers_pb2 import Int64Value, StringValue

from agentbus import Agent, Busy, Context, Node, NoResponders, on, rpc
from agentbus.messaging._encoding._frames import PLAIN, decode_frame
from agentbus.transports._interface import Headers
from agentbus.transports.memory._transport import MemoryBroker, MemoryTransport
from harness.waiting import until


class Clerk(Agent):
    """Stores and changes the messages that it receives."""

    def __init__(self) -> None:
        self.heard: list[StringValue] = []

    @on(StringValue)
    async def hear(self, message: StringValue, ctx: Context) -> None:
        message.value += "!"
        self.heard.append(message)

    @rpc(Int64Value, Int64Value)
    async def double(self, request: Int64Value, ctx: Context) -> Int64Value:
        if request.value < 0:
            raise Busy("below zero")
        request.value *= 2
        return request


async def test_a_message_is_never_shared_by_its_sender_and_its_receivers() -> None:
    one, two = Clerk(), Clerk()
    async with Node("memory://", agents={"one": one, "two": two}) as node:
        message, number = StringValue(value="a"), Int64Value(value=4)
        await node.publish(message)
        message.value = "changed"
        assert (await node.request(number, Int64Value, to="one")).value == 8
        assert number.value == 4
        await until(lambda: one.heard and two.heard)
        assert [one.heard[0].value, two.heard[0].value, message.value] == ["a!", "a!", "changed"]


async def test_receivers_that_know_no_frames_get_bytes() -> None:
    broker, got = MemoryBroker(), list[bytes]()
    tap = MemoryTransport(broker)
    await tap.connect()
    tap.subscribe("default.ev.>", lambda subject, body, reply, headers: got.append(body))
    await tap.flush()
    async with Node(transport=MemoryTransport(broker), agents=[clerk := Clerk()]) as node:
        for text in "abc":
            await node.publish(StringValue(value=text))
        await until(lambda: len(clerk.heard) == 3)
    await tap.close()
    frames = [decode_frame(body.removeprefix(PLAIN)) for body in got]
    texts = [StringValue.FromString(payload).value for frame in frames for payload in frame.payloads]
    assert texts == ["a", "b", "c"]
    assert {(frame.type, frame.source) for frame in frames} == {("google.protobuf.StringValue", node.name)}


async def test_observers_get_bytes_and_faults_hold() -> None:
    seen: list[tuple[str, bytes]] = []

    def observe(kind: str, source: str, target: str, subject: str, body: bytes, reason: str) -> None:
        seen.append((kind, body))

    async with Node(transport=MemoryTransport(MemoryBroker(on_event=observe)), agents={"clerk": Clerk()}) as node:
        assert (await node.request(Int64Value(value=2), Int64Value, to="clerk")).value == 4
    assert any(kind == "deliver" and body.startswith(PLAIN) for kind, body in seen)
    assert all(isinstance(body, bytes) for _, body in seen)

    broker = MemoryBroker()
    wire = MemoryTransport(broker, name="asker")
    async with Node(transport=MemoryTransport(broker), agents={"clerk": Clerk()}), Node(transport=wire) as asker:
        assert (await asker.request(Int64Value(value=2), Int64Value, to="clerk")).value == 4
        broker.link("asker", loss=1.0)
        with pytest.raises(TimeoutError):
            await asker.request(Int64Value(value=2), Int64Value, to="clerk", timeout_s=0.05)
        broker.link("asker")
        assert (await asker.request(Int64Value(value=3), Int64Value, to="clerk")).value == 6


async def test_a_transport_made_of_the_in_memory_one_sees_bytes() -> None:
    class Noting(MemoryTransport):
        sent: list[bytes] = []  # noqa: RUF012 - one list for the test

        def send(self, subject: str, body: bytes, reply: str = "", headers: Headers | None = None) -> None:
            self.sent.append(body)
            super().send(subject, body, reply, headers)

    async with Node(transport=Noting(MemoryBroker()), agents={"clerk": Clerk()}) as node:
        assert (await node.request(Int64Value(value=2), Int64Value, to="clerk")).value == 4
    assert sum(body.startswith(PLAIN) for body in Noting.sent) >= 2


async def test_errors_come_back_within_a_process_as_elsewhere() -> None:
    async with Node("memory://", agents={"clerk": Clerk()}) as node:
        with pytest.raises(Busy, match="below zero"):
            await node.request(Int64Value(value=-1), Int64Value, to="clerk")
        with pytest.raises(NoResponders):
            await node.request(Int64Value(value=1), Int64Value, to="nobody")
