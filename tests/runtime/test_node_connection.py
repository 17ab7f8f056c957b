"""A node whose broker is away, or whose connection takes no more for now."""

from __future__ import annotations

import asyncio
from typing import ClassVar

import pytest

from agentbus import Node
from agentbus.errors import HandlerFailed, NotConnected
from agentbus.transports.memory._transport import MemoryBroker, MemoryTransport
from examples.climate.v1.climate_pb2 import Alarm, Reading, TargetReply, TargetRequest
from harness.waiting import turns, until

from .agents import RESUME, Thermostat


async def test_no_broker_means_no_start() -> None:
    broker = MemoryBroker()
    broker.stop_broker()
    node = Node(transport=MemoryTransport(broker))
    with pytest.raises(NotConnected, match="did not answer"):
        await node.start(timeout_s=0.02)
    await node.stop()


async def test_without_a_link_publishing_and_asking_fail_at_once() -> None:
    broker = MemoryBroker()
    async with Node(transport=MemoryTransport(broker)) as node:
        broker.stop_broker()
        for words in (node.publish(Reading()), node.send(Reading(), to="x"), node.publish(Reading(), spread=True)):
            with pytest.raises(NotConnected, match="not connected to memory://"):
                await words
        with pytest.raises(NotConnected):
            await node.request(TargetRequest(), TargetReply)
        with pytest.raises(NotConnected):
            await node.gather(TargetRequest(), TargetReply)
        with pytest.raises(NotConnected):
            await node.publish(Reading(), plain=True, subject="x")
        assert node.statistics().connected is False
        broker.start_broker()
        await until(lambda: node.statistics().connected)
        await node.publish(Reading())


async def test_speaking_waits_while_the_wire_is_congested() -> None:
    class Congested(MemoryTransport):
        stuck = False
        waits: ClassVar[list[float]] = []

        @property
        def congested(self) -> bool:
            return self.stuck

        async def writable(self, *, timeout_s: float = 5.0) -> None:
            self.waits.append(timeout_s)

    transport = Congested(MemoryBroker())
    async with Node(transport=transport) as node:
        transport.stuck = True
        await node.publish(Reading(), timeout_s=0.5)
        await node.publish(Reading(), spread=True, timeout_s=0.25)
        await turns()
        await node.send(Alarm(), to="x")
        assert transport.waits == [0.5, 0.25, 5.0]
        transport.stuck = False


async def test_failures_under_a_congested_wire_leave_no_loose_end() -> None:
    class Congested(MemoryTransport):
        @property
        def congested(self) -> bool:
            return self.stuck

        stuck = False

    transport = Congested(MemoryBroker())
    async with Node(transport=transport) as node:
        await node.add(Thermostat(error=ValueError("boom")), name="hall", supervision=RESUME)
        asking = asyncio.ensure_future(node.request(TargetRequest(), TargetReply, to="hall"))
        await asyncio.sleep(0)
        transport.stuck = True
        with pytest.raises(HandlerFailed):
            await asking
        transport.stuck = False
